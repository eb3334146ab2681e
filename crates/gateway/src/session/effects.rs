//! Records what a client's statements do to its session and transaction, and sends the gateway's
//! own queries that follow from this.

use bytes::BufMut;
use quorate_wire::backend::Status;
use quorate_wire::frame::put;
use quorate_wire::sql::{Access, Deallocate, Leaves, Script, Set, Verb, Why};

use crate::failover::cancelled_sync_wait;
use crate::pool::server::{Part, Server};
use crate::pool::vacate;
use crate::relay::pending_answers::{Kind, Undo};
use crate::relay::to_server::{XID_QUERY, XID_STATEMENT};
use crate::relay::transaction::Relay;
use crate::session::cleanup::suspicious;
use crate::session::client::{Ending, Pin};
use crate::session::prepared_statements::Statement;
use crate::session::set_statements::{changes_texts, moves};
use crate::session::{definitions, directives};

/// Servers deallocate this statement in place of a client's, which other clients may still use.
pub(crate) const GIVEN_UP: &[u8] = b"quorate_gone";
/// The command for that, with its terminating zero.
pub(crate) const DEALLOCATE: &[u8] = b"DEALLOCATE quorate_gone\0";

fn frees_all_names(script: &Script) -> bool {
    script.first == Verb::Deallocate(Deallocate::All) || script.leaves.has(Leaves::CLEARS_ALL)
}

/// Whether a text surely ends a transaction block and begins another.
fn ends_and_begins(script: &Script) -> bool {
    match script.first {
        Verb::Commit { chain } | Verb::Rollback { chain } if script.statements == 1 => chain,
        Verb::Begin(_) => false,
        _ => script.statements > 1 && script.ends && script.opens == Some(true),
    }
}

/// Whether a text frees the name of a prepared statement, or all names.
pub(crate) fn frees_names(script: &Script) -> bool {
    matches!(script.first, Verb::Deallocate(_)) || frees_all_names(script)
}

impl Relay<'_> {
    /// Records what a text does to the session and the transaction.
    pub(crate) fn notes(&mut self, script: &Script, sql: &[u8]) {
        if self.server.part == Part::Replica {
            self.asks(script, sql);
        } else if self.client.only_reads.is_none() {
            vacate::before(self.worker, self.server.node, script, sql);
        }
        let block = &mut self.client.block;
        block.sees |= directives::keeps_sight(script, sql);
        // Transaction control: its writes were recorded when they were sent.
        let control = script.statements == 1
            && matches!(
                script.first,
                Verb::Begin(_)
                    | Verb::Commit { .. }
                    | Verb::Rollback { .. }
                    | Verb::PrepareTransaction
            );
        if self.server.part == Part::Replica {
            block.story.add(script, sql);
            block.asks |= ends_and_begins(script);
        }
        block.begins.get_or_insert(matches!(script.first, Verb::Begin(_)));
        block.tells_nothing &= tells_nothing(script);
        let may_write = self.client.only_reads.is_none();
        if script.access == Access::Write && may_write && !control && script.changes {
            block.wrote = true;
            block.unasked |= script.statements != 1 || takes_snapshot(script.first);
            block.defined |= matches!(script.first, Verb::Ddl) || script.statements > 1;
            let readable = self.client.standard_strings && self.client.lexable;
            block.changes = block.changes.max(definitions::changes(script, sql, readable));
        }
        let reads = script.access == Access::Read || !script.changes;
        if reads && matches!(self.server.part, Part::Writer(_)) {
            // It may write all the same: a view can hide that, or a standby has rejected the text.
            let account = &self.client.account;
            let writes =
                account.functions().hidden_writes || account.was_refused(script.fingerprint);
            // The cursor's query was recorded at its `DECLARE`.
            let goes_on = matches!(script.first, Verb::Fetch | Verb::Move) && block.wrote;
            block.wrote |= writes;
            block.acts_at_end |= writes;
            block.unasked |= writes && takes_snapshot(script.first) || goes_on;
        }
        block.acts_at_end |= script.statements != 1
            || matches!(script.because, Why::Function | Why::View)
            || script.leaves.has(Leaves::HOLD)
            || matches!(script.first, Verb::Notify | Verb::Call | Verb::Do | Verb::Execute(_));
        block.sends(script.ends.then_some(match script.first {
            Verb::Commit { chain: false } if script.statements == 1 => Ending::Commit,
            Verb::Rollback { chain: false } if script.statements == 1 => Ending::Rollback,
            _ => Ending::Other,
        }));
        block.opens = script.opens.unwrap_or(block.opens);
        block.recovers |= matches!(script.first, Verb::RollbackTo);
        self.unheard.hides |= cancelled_sync_wait::may_hide(script, sql, self.server.quiet)
            || script.leaves.has(Leaves::UNKNOWN) && self.client.account.functions().hides_warnings;
        // From here on, the same texts may mean something else than for other clients.
        self.client.block.set = self.client.block.set || changes_texts(script, sql);
        self.copies |= matches!(script.first, Verb::Copy(_)) || script.statements > 1;
        let leaves = script.leaves;
        let all = Verb::Deallocate(Deallocate::All);
        if leaves.is_none() && script.first != all {
            return;
        }
        let discards = leaves.has(Leaves::CLEARS_ALL);
        if discards {
            self.goes_back(None);
        }
        // A loaded library does not harm the next client.
        let library = script.statements == 1 && script.first == Verb::Load;
        self.server.lasting |= leaves.has(Leaves::LASTING) && !library;
        let block = &mut self.client.block;
        block.frees |= leaves.has(CLEARS)
            || leaves.has(Leaves::TEMP) && (block.begins == Some(true) || script.statements > 1);
        block.prepared |= leaves.has(Leaves::PREPARED) && self.server.part == Part::Replica;
        // Other statements in the pipeline of a `DISCARD ALL` may leave state before or after it.
        block.look |= if discards { block.left } else { block.discards };
        block.discards |= discards;
        block.left |= !discards;
        for (leaves_it, pin) in [
            (Leaves::TEMP, Pin::Temporary),
            (Leaves::ADVISORY, Pin::Advisory),
            (Leaves::LISTEN, Pin::Listen),
            (Leaves::HOLD, Pin::Cursor),
            (Leaves::PREPARED, Pin::Prepared),
            (Leaves::LASTING, Pin::Lasting),
            (Leaves::UNKNOWN_SETTING, Pin::Setting),
        ] {
            if leaves.has(leaves_it) {
                self.keeps(pin);
            }
        }
        if leaves.has(Leaves::UNKNOWN) {
            self.notes_code(sql);
        }
        if leaves.has(Leaves::SETTING) {
            self.notes_setting(script, sql);
        }
        if leaves.has(Leaves::TEMP) {
            // A temporary object may hide a permanent one of the same name. PostgreSQL looks names
            // up again only when a session creates its first temporary object, and another client
            // may have done that.
            self.server.prepared.doubt_all();
        }
        let several = script.statements > 1 && leaves.has(Leaves::CLEARS_PREPARED);
        if script.first == all || several || discards {
            self.barrier_due = true;
            self.server.prepared.doubt_all();
        }
    }

    /// Records that the client learns the columns of a statement: these are stored data, too.
    pub(crate) fn tells_of(&mut self, statement: Option<&Statement>) {
        let nothing = statement.is_some_and(|s| tells_nothing(&s.script));
        self.client.block.tells_nothing &= nothing;
    }

    /// Records that a text may leave state for which the client must keep its connection. A replica
    /// should reject such a text; whether it did is checked after the transaction.
    pub(crate) fn keeps(&mut self, why: Pin) {
        match self.server.part {
            Part::Writer(_) => self.client.pin(why),
            // State that the check cannot find is reset.
            Part::Replica => (self.client.block.look, self.client.block.called) = (true, true),
        }
    }

    /// Whether a text is `DEALLOCATE` for a statement that the client prepared by protocol. Other
    /// clients may still use this statement. So the server deallocates [`GIVEN_UP`] instead, which
    /// this prepares.
    pub(crate) fn deallocates(&mut self, script: &Script, sql: &[u8]) -> bool {
        let Verb::Deallocate(Deallocate::One(name)) = &script.first else { return false };
        self.client.statements.remove_long(&name.text(sql));
        let is_one = script.statements == 1 && self.client.statements.has(&name.text(sql));
        if is_one {
            self.makes_given_up();
        }
        is_one
    }

    /// The same for a statement that is bound next. The server gets the replacement as its unnamed
    /// statement.
    pub(crate) fn deallocates_bound(&mut self, statement: &Statement) -> bool {
        if !self.deallocates(&statement.script, &statement.text) {
            return false;
        }
        self.server.unnamed = None;
        self.server.exchange.sent(Kind::Parse, true, Undo::Nothing);
        put(&mut self.server.end.out, b'P', |out| {
            out.put_u8(0);
            out.put_slice(DEALLOCATE);
            out.put_slice(&[0, 0]);
        });
        true
    }

    /// Makes sure that the server has [`GIVEN_UP`].
    pub(crate) fn makes_given_up(&mut self) {
        // An empty statement can be prepared even in a failed block.
        self.makes(GIVEN_UP, b"");
    }

    /// Prepares a statement of the gateway.
    pub(crate) fn makes(&mut self, name: &[u8], text: &[u8]) {
        let Server { exchange, end, .. } = &mut *self.server;
        // The server may have it from an earlier transaction.
        exchange.sent(Kind::Close, true, Undo::Nothing);
        Server::put_close(&mut end.out, name);
        exchange.sent(Kind::Parse, true, Undo::Nothing);
        put(&mut end.out, b'P', |out| {
            for part in [name, b"\0", text, b"\0\0\0"] {
                out.put_slice(part);
            }
        });
    }

    /// Drops the client's statements that a text frees. Returns how to restore them if the text
    /// fails.
    pub(crate) fn frees(&mut self, script: &Script, sql: &[u8]) -> Undo {
        if let Verb::Deallocate(Deallocate::One(name)) = &script.first {
            return self.gives_up(&name.text(sql)).unwrap_or(Undo::Nothing);
        }
        if !frees_all_names(script) {
            return Undo::Nothing;
        }
        let had = std::mem::take(&mut self.client.statements);
        if self.guarded {
            let had = had.iter().map(|(name, mine)| (name.clone(), Some(mine.clone())));
            self.names.extend(had);
        }
        Undo::CloseAll(Box::new(had))
    }

    /// Drops a statement of the client. Returns how to restore it if the request is not executed.
    pub(crate) fn gives_up(&mut self, name: &[u8]) -> Option<Undo> {
        let mine = self.client.statements.remove(name)?;
        self.names_open = true;
        if self.guarded {
            self.names.push((name.into(), Some(mine.clone())));
        }
        Some(Undo::Close { name: name.into(), mine })
    }

    /// Queries the ID of a transaction that may have written, after the client's messages. So the
    /// ID is known before the client ends the transaction.
    pub(crate) fn ask_behind(&mut self) {
        let copies = std::mem::take(&mut self.copies);
        let block = &self.client.block;
        if block.unasked
            && !copies
            // The prepared query for the ID is about to be dropped with the others.
            && !self.barrier
            && block.end.is_none()
            && block.xid.is_none()
            && self.server.exchange.status == Status::InTransaction
            && self.client.left == 0
            && self.worker.resolves()
            && matches!(self.server.part, Part::Writer(_))
        {
            self.query_xid(Asks::Alone);
            self.client.block.asked_behind = true;
        }
    }

    /// Queries the ID before a simple query is passed on. Returns whether the client's query must
    /// wait for the answer.
    ///
    /// A query right after the first write costs one more answer, which wakes both sides. Where
    /// transactions mostly continue, it is sent together with the next statement instead.
    pub(crate) fn ask_before(&mut self, script: &Script) -> bool {
        let block = &mut self.client.block;
        if block.unasked || std::mem::take(&mut block.asked_behind) {
            self.client.account.note_continuation(!script.ends);
        }
        if !self.may_query_xid() || !self.server.exchange.is_quiet() || undoes(script) {
            return false;
        }
        let block = &self.client.block;
        if block.unasked && script.ends {
            self.query_xid(Asks::Alone);
            return true;
        }
        let asks = match (block.unasked, script.ends && !block.asked_xid) {
            (true, _) => Asks::WithNext,
            // No write was seen, but a view may hide a function that writes.
            (false, true) => Asks::InPipeline,
            (false, false) => return false,
        };
        self.query_xid(asks);
        // If the query for the ID fails, the server ignores the client's, too: nothing else may
        // follow it.
        self.barrier_due = true;
        false
    }

    /// Queries the ID within a pipeline, before the end of the transaction.
    pub(crate) fn ask_before_end_of_pipeline(&mut self, script: &Script) {
        let block = &self.client.block;
        let asked = block.asked_xid && !block.unasked;
        // Drivers may send Close messages before the end.
        let quiet = self.server.exchange.owes_only_closes();
        if script.ends && !asked && !undoes(script) && quiet && self.may_query_xid() {
            self.query_xid(Asks::InPipeline);
        }
    }

    fn may_query_xid(&self) -> bool {
        self.client.block.xid.is_none()
            && matches!(self.server.part, Part::Writer(_))
            && self.worker.resolves()
            && self.server.exchange.status == Status::InTransaction
    }

    fn query_xid(&mut self, asks: Asks) {
        self.client.block.asked_xid = true;
        self.client.block.unasked = false;
        self.client.block.xid_due += 1;
        let block = &self.client.block;
        // Code that the gateway has not read may have deallocated the query.
        if !self.server.asks_xid || block.look || suspicious(self.client, block) {
            self.makes(XID_STATEMENT, XID_QUERY);
            self.server.asks_xid = true;
        }
        // A simple query destroys the unnamed portal. Otherwise, this portal may be the client's.
        let portal = if let Asks::WithNext = asks { b"" } else { XID_STATEMENT };
        self.runs(XID_STATEMENT, portal);
        let exchange = &mut self.server.exchange;
        let out = &mut self.server.end.out;
        match asks {
            Asks::WithNext => {}
            // The server must send the answer before the transaction ends.
            Asks::InPipeline => put(out, b'H', |_| {}),
            Asks::Alone => {
                exchange.sent(Kind::Sync, true, Undo::Nothing);
                put(out, b'S', |_| {});
                // If the query fails, the client gets the error for its next message.
                self.barrier = true;
            }
        }
    }

    /// Runs a prepared statement of the gateway, after everything sent so far.
    pub(crate) fn runs(&mut self, name: &[u8], portal: &[u8]) {
        let exchange = &mut self.server.exchange;
        let out = &mut self.server.end.out;
        exchange.sent(Kind::Bind, true, Undo::Nothing);
        put(out, b'B', |out| {
            for name in [portal, name] {
                out.put_slice(name);
                out.put_u8(0);
            }
            out.put_slice(&[0; 6]);
        });
        exchange.sent(Kind::Execute, true, Undo::Nothing);
        put(out, b'E', |out| {
            out.put_slice(portal);
            out.put_slice(&[0; 5]);
        });
        if !portal.is_empty() {
            exchange.sent(Kind::Close, true, Undo::Nothing);
            put(out, b'C', |out| {
                out.put_u8(b'P');
                out.put_slice(portal);
                out.put_u8(0);
            });
        }
    }
}

/// How the query for a transaction's ID is sent.
#[derive(Clone, Copy)]
enum Asks {
    /// By itself, with its own Sync.
    Alone,
    /// Together with the simple query after it.
    WithNext,
    /// Before the client's next message, and answered before that is executed.
    InPipeline,
}

/// Whether a text only rolls a transaction back. Its ID does not matter then.
pub(crate) fn undoes(script: &Script) -> bool {
    script.statements == 1 && matches!(script.first, Verb::Rollback { .. })
}

/// State that a transaction must not leave on a replica, because its client would have to stay
/// there. (PostgreSQL itself rejects temporary objects on standbys.)
const STAYS: Leaves = Leaves::ADVISORY
    .with(Leaves::LISTEN)
    .with(Leaves::HOLD)
    .with(Leaves::LASTING)
    .with(Leaves::UNKNOWN_SETTING);

/// Effects that may remove the session state that pins a client to its connection.
const CLEARS: Leaves = Leaves::CLEARS_TEMP
    .with(Leaves::CLEARS_PREPARED)
    .with(Leaves::CLEARS_LISTEN_OR_HOLD)
    .with(Leaves::CLEARS_ADVISORY);

/// Whether a text leaves state for which a client must keep its connection.
pub(crate) fn stays(script: &Script, sql: &[u8]) -> bool {
    let fixed = match &script.first {
        Verb::Set(set) => !set.default && !moves(&set.name.text(sql).to_ascii_lowercase()),
        _ => false,
    };
    fixed || script.leaves.has(STAYS)
}

/// Whether a text takes an advisory lock, ends statements of others or changes a setting of the
/// gateway. PostgreSQL allows this on a replica, but the effect would be only there.
pub(crate) fn acts_there(script: &Script, sql: &[u8]) -> bool {
    [&b"advisory_xact_lock"[..], b"pg_cancel_backend", b"pg_terminate_backend"]
        .iter()
        .any(|function| contains(sql, function))
        || script.configures && contains(sql, b"quorate.")
}

/// Whether a text neither reads nor changes stored data: it makes or shows a setting.
pub(crate) fn tells_nothing(script: &Script) -> bool {
    let is_known = script.statements == 1 && !script.leaves.has(Leaves::UNKNOWN);
    is_known && matches!(script.first, Verb::Set(_) | Verb::Reset(_) | Verb::Show(_))
}

/// Whether a statement that is no read still means the same on a replica as on the writer:
/// transaction control, cursors and settings.
pub(crate) fn is_neutral(verb: Verb, text: &[u8]) -> bool {
    matches!(
        verb,
        Verb::Begin(_)
            | Verb::Commit { .. }
            | Verb::Rollback { .. }
            | Verb::Savepoint
            | Verb::RollbackTo
            | Verb::Release
            | Verb::Reset(_)
            | Verb::Show(_)
            | Verb::SetSessionCharacteristics(_)
            | Verb::SetConstraints
            | Verb::Declare { .. }
            | Verb::Fetch
            | Verb::Move
            | Verb::Close(_)
            | Verb::Deallocate(_)
            | Verb::Discard(_)
            | Verb::Empty
    ) || match verb {
        Verb::SetTransaction(modes) => modes.on_standby(),
        Verb::Set(set) => standby_takes(&set, text),
        _ => false,
    }
}

/// Whether a standby accepts a `SET`. It rejects transaction modes that it lacks.
fn standby_takes(set: &Set, text: &[u8]) -> bool {
    let value = text.get(set.value.start as usize..set.value.end as usize).unwrap_or_default();
    let name = set.name.text(text);
    if name.eq_ignore_ascii_case(b"transaction_isolation") {
        return !contains(value, b"serializable");
    }
    let on = [&b"on"[..], b"'on'", b"true", b"'true'", b"yes", b"'yes'", b"1", b"'1'"];
    !name.eq_ignore_ascii_case(b"transaction_read_only")
        || on.iter().any(|on| value.eq_ignore_ascii_case(on))
}

/// Whether a statement changes its transaction's modes. PostgreSQL rejects this after a query.
pub(crate) fn sets_modes(verb: Verb, text: &[u8]) -> bool {
    match verb {
        Verb::SetTransaction(_) => true,
        Verb::Set(set) => !standby_takes(&set, text),
        _ => false,
    }
}

/// Whether a transaction has a snapshot after a statement. Otherwise, statements may follow that
/// must precede any query, and the gateway's query for the ID would break them.
pub(crate) fn takes_snapshot(verb: Verb) -> bool {
    !matches!(
        verb,
        Verb::Empty
            | Verb::Set(_)
            | Verb::Reset(_)
            | Verb::Show(_)
            | Verb::SetTransaction(_)
            | Verb::SetSessionCharacteristics(_)
            | Verb::SetConstraints
            | Verb::Savepoint
            | Verb::RollbackTo
            | Verb::Release
            | Verb::Lock
            | Verb::Fetch
            | Verb::Move
            | Verb::Close(_)
            | Verb::Listen(_)
            | Verb::Unlisten { .. }
            | Verb::Notify
            | Verb::Deallocate(_)
            | Verb::Checkpoint
    )
}

/// Whether a text contains a word, in upper or lower case.
pub(crate) fn contains(text: &[u8], word: &[u8]) -> bool {
    text.windows(word.len()).any(|w| w.eq_ignore_ascii_case(word))
}
