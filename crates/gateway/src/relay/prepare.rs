//! Prepares a client's statements on its present server, under names that all clients share.

use std::rc::Rc;

use quorate_wire::backend::Status;
use quorate_wire::sql::Access;

use crate::client::message_group;
use crate::limits;
use crate::pool::server::{Server, Unnamed};
use crate::protocol::exchange::{Kind, Undo, Whose};
use crate::protocol::prepared_statements::{Described, Statement};
use crate::relay::Relay;

impl Relay<'_> {
    /// Whether an unnamed statement may use one that the server has kept. A kept statement that
    /// returns rows fails when its tables have changed, which can be repaired only while the
    /// request can be repeated. And a write must not use a parameter type that its column had once.
    pub(crate) fn may_share(&self, statement: &Statement) -> bool {
        self.client.account.spec().reuse_unnamed
            && (!statement.script.returns_rows || self.guarded)
            && (!statement.infers || statement.script.access == Access::Read)
            && !statement.of_its_moment
            && !self.client.transaction.changes_texts()
            // A statement that ends a failed block must not need a Parse that failed with the
            // block.
            && !(statement.script.ends && self.server.exchange.status == Status::Failed)
            && statement.parse_len() <= limits::SHARED_MAX
    }

    /// Makes sure that the server has the statement under its shared name, and answers the client's
    /// Parse.
    ///
    /// A statement that the server has kept may be out of date. It is reused where a failure can be
    /// repaired, and in a block if it returns no rows.
    pub(crate) fn prepare(&mut self, statement: &Rc<Statement>, whose: Whose) {
        let has = self.server.prepared.touch(statement);
        let status = self.server.exchange.status;
        let in_block = status == Status::InTransaction && !statement.script.returns_rows;
        // A named statement is used for long, so its types must be the present ones.
        let certain = matches!(whose, Whose::Unnamed(_))
            || !statement.infers && self.server.prepared.told(statement).is_some();
        let plain = statement.script.first.is_plain()
            && !statement.noisy.get()
            && !self.client.transaction.changes_texts()
            && !self.server.prepared.is_doubted(statement);
        if has && plain && certain && (self.guarded || in_block) {
            self.note_reuse(statement);
            if let (Whose::Named(name), Some(is)) = (&whose, self.server.prepared.told(statement)) {
                self.client.tell(name, statement, is);
            }
            self.server.exchange.sent(Kind::Parsed, false, Undo::Parsed(whose));
            return;
        }
        if has && status == Status::Failed {
            // A failed block rejects the Parse, and the server keeps the statement that it has.
            self.server.unnamed = None;
            self.server.exchange.sent(Kind::Parse, false, Undo::Parsed(whose));
            Server::put_parse(&mut self.server.end.out, b"", statement, None);
            return;
        }
        self.make(statement, whose, None);
    }

    /// Prepares a statement on the server under its shared name, with the parameter types that the
    /// client was `told`.
    pub(crate) fn make(
        &mut self,
        statement: &Rc<Statement>,
        whose: Whose,
        told: Option<&Described>,
    ) {
        if self.server.prepared.may_be_there(statement) {
            self.close_shared(statement);
        }
        self.server.prepared.insert(statement);
        let (ours, name) = match &whose {
            Whose::Ours => (true, None),
            Whose::Named(name) => (false, Some(name.clone())),
            Whose::Unnamed(_) => (false, None),
        };
        let undo = Undo::Parse { statement: Rc::clone(statement), whose };
        self.server.exchange.sent(Kind::Parse, ours, undo);
        Server::put_parse(&mut self.server.end.out, &statement.name, statement, told);
        if ours || name.is_some() {
            self.describe_shared(statement, name);
        }
        if self.client.transaction.changes_texts() {
            // The text may have another meaning after the block.
            self.server.prepared.doubt(statement);
        }
        self.evict();
    }

    /// Closes a statement on the server.
    fn close_shared(&mut self, statement: &Rc<Statement>) {
        self.server.exchange.sent(Kind::Close, true, Undo::Closed(Rc::clone(statement)));
        Server::put_close(&mut self.server.end.out, &statement.name);
    }

    pub(crate) fn prepare_unnamed(&mut self, statement: &Rc<Statement>, ours: bool) {
        self.server.unnamed = Some(Unnamed::Known(Rc::clone(statement)));
        let whose = if ours { Whose::Ours } else { Whose::Unnamed(self.client.unnamed_count) };
        self.server.exchange.sent(Kind::Parse, ours, Undo::Parsed(whose));
        let told = self.client.takes(b"").filter(|_| ours);
        Server::put_parse(&mut self.server.end.out, b"", statement, told.map(|told| &**told));
    }

    /// Replaces a statement that the client prepared under other settings, unless this server has
    /// it: constants in it may depend on the settings, and clients with other settings must not
    /// share them.
    pub(crate) fn renew(&mut self, name: &[u8]) {
        let Some(statement) = self.client.known(name) else { return };
        if statement.of == self.client.mark() {
            return;
        }
        let statement = Rc::clone(statement);
        if self.made(&statement).is_some() || name.is_empty() && self.server.has_unnamed(&statement)
        {
            return;
        }
        let what = (&statement.text[..], &statement.types[..]);
        let statement =
            message_group::intern(self.client, &mut self.worker.statements.borrow_mut(), what);
        self.client.renew(name, &statement);
    }

    /// When the server prepared a statement that can be used as it is.
    pub(crate) fn made(&mut self, statement: &Rc<Statement>) -> Option<u64> {
        let made = self.server.prepared.uses(statement)?;
        // A statement from a transaction with settings of its own has another meaning afterwards.
        // And unknown code may have made temporary tables that hide others.
        let is_over = made <= self.since_made
            && self.server.exchange.status != Status::Failed
            && (self.client.transaction.has_residue()
                || self.server.prepared.is_doubted(statement));
        (!is_over).then_some(made)
    }

    /// Notes a statement that this request takes over from an earlier one.
    fn note_reuse(&mut self, statement: &Rc<Statement>) {
        // A transaction may use the same few statements a million times.
        if !self.has_reused(statement) {
            self.reused.push(Rc::clone(statement));
        }
    }

    fn has_reused(&self, statement: &Rc<Statement>) -> bool {
        self.reused.iter().rev().any(|reused| Rc::ptr_eq(reused, statement))
    }

    fn evict(&mut self) {
        // Fewer could be less than one pipeline uses.
        let max = self.client.account.spec().prepared_max.max(limits::PREPARED_MIN);
        for old in self.server.prepared.evict(max, limits::PREPARED_BYTES_MAX) {
            self.close_shared(&old);
        }
    }

    /// The server's name for a client's statement, which is prepared there first if necessary.
    pub(crate) fn name_on_server(&mut self, name: &[u8]) -> Option<Box<[u8]>> {
        let statement = self.client.known(name).cloned()?;
        if name.is_empty() && self.server.has_unnamed(&statement) {
            return Some(Box::from(&b""[..]));
        }
        let made = self.made(&statement);
        // PostgreSQL infers these parameter types anew, as they may have changed, for a client that
        // was not told them and has not just prepared the statement.
        let finds = name.is_empty()
            && statement.infers
            && self.client.takes(name).is_none()
            && made.is_none_or(|made| made <= self.since_made)
            && !self.has_reused(&statement);
        if let Some(made) = made.filter(|_| !finds) {
            if made <= self.since_made {
                self.note_reuse(&statement);
            }
        } else if finds || name.is_empty() && !self.may_share(&statement) {
            self.prepare_unnamed(&statement, true);
            return Some(Box::from(&b""[..]));
        } else {
            let told = self.client.takes(name).cloned();
            self.make(&statement, Whose::Ours, told.as_deref());
        }
        Some(statement.name.clone())
    }
}
