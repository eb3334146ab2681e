//! Directives from clients to the gateway itself: SQL comments, and settings whose names begin with
//! `quorate.`.

use quorate_core::gateway::{Consistency, ReadFrom};
use quorate_wire::backend::{Report, Status};
use quorate_wire::sql::Script;

use crate::client::history::{self, position};
use crate::client::message_group::{Group, shows_token};
use crate::protocol::prepared_statements::Statement;
use crate::protocol::settings::TOKEN;
use crate::read_options::{self, Directive, assignment, consistency, milliseconds};
use crate::relay::Relay;
use crate::relay::own_statements::Before;
use crate::routing::read_route::goes_on;
use crate::transaction::statements::{commits, rolls_back};
use crate::worker::replay;
use crate::worker::thread::Worker;
use crate::world::Replica;

impl Relay<'_> {
    /// Sets the session's token on the server, where the client's next statement may read it. The
    /// token covers everything acknowledged before the current transaction. Returns whether that
    /// statement must wait.
    fn send_token(&mut self, before: Before) -> bool {
        let token = history::token_text(self.client, &self.worker.view());
        let told = [(TOKEN, Some(token.as_bytes()))];
        self.server.applied = self.server.applied.with(told);
        // A SET is no query: statements that must come before any query may still follow.
        self.prepare_own(TOKEN, format!("SET quorate.token = '{token}'").as_bytes());
        self.run_own(TOKEN, before)
    }

    /// Sets the token before a simple query that may read it. Returns whether the query must wait.
    pub(crate) fn sends_token_before(&mut self, script: &Script, sql: &[u8]) -> bool {
        let exchange = &self.server.exchange;
        if !shows_token(script, sql) || self.has_sent_token || exchange.skips() {
            return false;
        }
        // Whether a transaction is open shows only after the earlier answers.
        if !exchange.owes_only_sure_answers() {
            self.ask_for_answers();
            return true;
        }
        let has_failed = exchange.is_in_block() && exchange.status == Status::Failed;
        if has_failed && !commits(script.first) && !rolls_back(script.first) {
            // The query fails before it reads anything, perhaps with another error than the SET.
            return false;
        }
        self.has_sent_token = true;
        // If the SET fails, the server ignores the query too. So no other may be behind it.
        self.barrier_due = true;
        self.send_token(Before::Query)
    }

    /// Notes whether a new portal may read the token.
    #[inline]
    pub(crate) fn note_portal(&mut self, portal: &[u8], statement: &Statement) {
        if shows_token(&statement.script, &statement.text) {
            self.token_portals.insert(portal.into());
        } else if !self.token_portals.is_empty() {
            self.token_portals.remove(portal);
        }
    }

    /// Sets the token before the Execute of such a portal.
    #[inline]
    pub(crate) fn send_token_for(&mut self, execute: &[u8]) {
        let portal = || execute.split(|byte| *byte == 0).next().unwrap_or_default();
        if !self.token_portals.is_empty() && self.token_portals.remove(portal()) {
            self.send_token(Before::Execute);
        }
    }
}

impl Relay<'_> {
    /// Notes a `quorate.` setting that a client makes within a transaction on a replica.
    pub(crate) fn asks(&mut self, script: &Script, sql: &[u8]) {
        let Some((name, value)) =
            assignment(script, sql).filter(|(name, _)| name.starts_with(b"quorate."))
        else {
            return;
        };
        if name == TOKEN {
            // If the SET is rolled back, a token that the session keeps does no harm.
            let view = self.worker.view();
            history::takes(self.client, &view, history::token_from(value, &view.cluster));
        }
        let asked = self.client.transaction.reads(self.client.reads);
        let asked = self.client.asked_with(asked, Directive::of_setting(&name, value));
        self.client.transaction.requires(asked);
    }

    /// Whether a client has asked, within a transaction on a replica, for data that the replica may
    /// lack, and now sends a group that would miss it.
    pub(crate) fn lacks(&mut self, group: &Group) -> bool {
        if group.ours {
            // A group that only makes such a setting is checked together with the next one.
            return group.many || group.texts > 1;
        }
        let before = self.client.transaction.reads(self.client.reads);
        let asked = group.directive.map_or(before, |said| self.client.asked_with(before, said));
        let asks = self.client.transaction.is_replica_unchecked() || asked != before;
        if !asks || group.tells_nothing || group.ends && !group.many {
            return false;
        }
        let view = self.worker.view();
        let here = (self.server.node, self.worker.view_age_ms());
        let has_replayed =
            |r: &Replica, token| replay::has(self.worker, self.client.sighting.as_ref(), r, token);
        let has = |token: Option<_>| {
            goes_on(&asked, token, &view, here, |r| {
                token.is_some_and(|token| has_replayed(r, token))
            })
        };
        let is_known = self.client.unsure.is_none()
            || matches!(asked.consistency, Consistency::Eventual | Consistency::Bounded);
        let has_passed = is_known && position(self.client, &view).is_ok_and(has);
        self.client.transaction.after_replica_check(has_passed);
        !has_passed
    }
}

/// The error for a session that asks for its token while the end of its last write is unknown.
pub(crate) fn no_token() -> Report {
    Report::error("55000", "the gateway does not know the session's token now")
        .detail(
            "The gateway lost the server before learning the WAL position of this session's last \
             write.",
        )
        .hint(
            "Repeat the statement outside a transaction block: the gateway then gets the \
             token from the writer.",
        )
}

/// The error for a text that would give a `quorate.` setting an invalid value.
pub(crate) fn wrong_setting(worker: &Worker, script: &Script, sql: &[u8]) -> Option<Report> {
    let (name, value) = assignment(script, sql)?;
    if value.eq_ignore_ascii_case("default") {
        return None;
    }
    wrong_value(&name, value.as_bytes(), worker)
}

/// The error for an invalid value, if the setting is the gateway's own.
pub(crate) fn wrong_value(name: &[u8], value: &[u8], worker: &Worker) -> Option<Report> {
    if !name.starts_with(b"quorate.") {
        return None;
    }
    let (name, value) = (String::from_utf8_lossy(name), String::from_utf8_lossy(value));
    let value = &*value;
    let (good, hint) = match &*name {
        "quorate.consistency" => (
            consistency(value).is_some(),
            "Use strong, fresh, read_your_writes, monotonic, causal, bounded or eventual.",
        ),
        "quorate.read_from" => (
            ReadFrom::from_word(value).is_some(),
            "Use writer, replica, prefer, nearest, or a node role: ha, read, reporting, \
             analytics, dr.",
        ),
        "quorate.max_staleness" => {
            (milliseconds(value).is_some(), "Use a time such as 500ms, 2s or 1min.")
        }
        "quorate.token" => (
            value.is_empty() || history::token_from(value, &worker.view().cluster).is_some(),
            "Use a token that SHOW quorate.token has returned in this cluster.",
        ),
        // The event triggers of regions read the second one.
        "quorate.sticky_key" | "quorate.local" => return None,
        read_options::WRITES_WHEN_FULL => (read_options::flag(value).is_some(), "Use on or off."),
        _ => (
            false,
            "The gateway's settings are quorate.consistency, quorate.read_from, \
             quorate.max_staleness, quorate.token, quorate.sticky_key and \
             quorate.allow_writes_when_full.",
        ),
    };
    if good {
        return None;
    }
    let message = format!("invalid value for parameter \"{name}\": \"{value}\"");
    Some(Report::error("22023", message).hint(hint))
}
