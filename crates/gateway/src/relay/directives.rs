//! Directives from clients to the gateway itself: SQL comments, and settings whose names begin with
//! `quorate.`.

use std::collections::BTreeSet;

use quorate_core::gateway::{Consistency, ReadFrom};
use quorate_wire::backend::{Report, Status};
use quorate_wire::sql::Script;

use crate::client::{Client, history};
use crate::pool::server::Server;
use crate::protocol::flow::Flow;
use crate::protocol::group::{Effect, Group, shows_token};
use crate::protocol::prepared_statements::Statement;
use crate::protocol::settings::TOKEN;
use crate::read_options::{self, Directive, assignment, consistency, milliseconds};
use crate::relay::own_statements::Before;
use crate::routing::read_route::goes_on;
use crate::transaction::statements::{commits, rolls_back};
use crate::worker::replay;
use crate::worker::thread::Worker;
use crate::world::Replica;

/// Portals that may read the session's token, and have not run yet.
#[derive(Default)]
pub(crate) struct TokenReads {
    portals: BTreeSet<Box<[u8]>>,
}

impl TokenReads {
    /// Notes whether a new portal may read the token.
    #[inline]
    pub(crate) fn after_bind(&mut self, portal: &[u8], statement: &Statement) {
        if shows_token(&statement.script, &statement.text) {
            self.portals.insert(portal.into());
        } else if !self.portals.is_empty() {
            self.portals.remove(portal);
        }
    }

    /// Sets the token before the Execute of such a portal.
    #[inline]
    pub(crate) fn before_execute(
        &mut self,
        worker: &Worker,
        client: &Client,
        server: &mut Server,
        flow: &mut Flow,
        execute: &[u8],
    ) {
        let portal = || execute.split(|byte| *byte == 0).next().unwrap_or_default();
        if !self.portals.is_empty() && self.portals.remove(portal()) {
            send_token(worker, client, server, flow, Before::Execute);
        }
    }
}

/// Sets the session's token on the server, where the client's next statement may read it. The
/// token covers everything acknowledged before the current transaction. Returns whether that
/// statement must wait.
fn send_token(
    worker: &Worker,
    client: &Client,
    server: &mut Server,
    flow: &mut Flow,
    before: Before,
) -> bool {
    let token = client.history.token_text(&worker.view());
    let told = [(TOKEN, Some(token.as_bytes()))];
    server.applied = server.applied.with(told);
    // A SET is no query: statements that must come before any query may still follow.
    server.prepare_own(TOKEN, format!("SET quorate.token = '{token}'").as_bytes());
    server.run_own(TOKEN, before, flow)
}

/// Sets the token before a simple query that may read it. Returns whether the query must wait.
pub(crate) fn sends_token_before(
    worker: &Worker,
    client: &Client,
    server: &mut Server,
    flow: &mut Flow,
    script: &Script,
    sql: &[u8],
) -> bool {
    let exchange = &server.exchange;
    if !shows_token(script, sql) || flow.has_token() || exchange.skips() {
        return false;
    }
    // Whether a transaction is open shows only after the earlier answers.
    if !exchange.owes_only_sure_answers() {
        server.flush();
        return true;
    }
    let has_failed = exchange.is_in_block() && exchange.status == Status::Failed;
    if has_failed && !commits(script.first) && !rolls_back(script.first) {
        // The query fails before it reads anything, perhaps with another error than the SET.
        return false;
    }
    flow.after_token();
    send_token(worker, client, server, flow, Before::Query)
}

/// Notes a `quorate.` setting that a client makes within a transaction on a replica.
pub(crate) fn record_requirement(
    worker: &Worker,
    client: &mut Client,
    script: &Script,
    sql: &[u8],
) {
    let Some((name, value)) =
        assignment(script, sql).filter(|(name, _)| name.starts_with(b"quorate."))
    else {
        return;
    };
    if name == TOKEN {
        // If the SET is rolled back, a token that the session keeps does no harm.
        let view = worker.view();
        client.history.add_token(&view, history::token_from(value, &view.cluster));
    }
    let asked = client.transaction.reads(client.options.reads);
    let asked = client.options.asked_with(asked, Directive::of_setting(&name, value));
    client.transaction.requires(asked);
}

/// Whether a client has asked, within a transaction on a replica, for data that the replica may
/// lack, and now sends a group that would miss it.
pub(crate) fn needs_newer_data(
    worker: &Worker,
    client: &mut Client,
    server: &Server,
    group: &Group,
) -> bool {
    if group.has(Effect::SetsOption) {
        // A group that only makes such a setting is checked together with the next one.
        return group.many || group.texts > 1;
    }
    let before = client.transaction.reads(client.options.reads);
    let asked = group.directive.map_or(before, |said| client.options.asked_with(before, said));
    let asks = client.transaction.is_replica_unchecked() || asked != before;
    if !asks || group.only.uses_setting() || group.block.ends && !group.many {
        return false;
    }
    let view = worker.view();
    let here = (server.node, worker.view_age_ms());
    let has_replayed =
        |r: &Replica, token| replay::has(worker, client.history.sighting(), r, token);
    let has = |token: Option<_>| {
        goes_on(&asked, token, &view, here, |r| token.is_some_and(|token| has_replayed(r, token)))
    };
    let is_known = client.history.unsure().is_none()
        || matches!(asked.consistency, Consistency::Eventual | Consistency::Bounded);
    let has_passed = is_known && client.history.position(&view).is_ok_and(has);
    client.transaction.after_replica_check(has_passed);
    !has_passed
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
        "quorate.gateway" => (false, "Set quorate.gateway in the connection string."),
        "quorate.mode" => (false, "Set quorate.mode in the connection string."),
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
