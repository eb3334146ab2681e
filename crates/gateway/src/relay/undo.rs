//! Corrects what a relay has noted about requests that were not carried out.

use quorate_wire::backend::Fields;

use super::Relay;
use crate::client::Client;
use crate::net::buffered_socket::consume;
use crate::protocol::exchange::{Coming, Undo, Whose};
use crate::transaction::Abort;

impl Relay<'_> {
    /// Takes back an attempt: the client gets no answer to it, and its request is stashed again.
    pub(crate) fn rewind(&mut self) {
        self.client.held.clear();
        self.guarded = false;
        self.server.exchange.to_the_end = false;
        let undo = self.server.exchange.abandon();
        self.undo(undo);
        self.forget_taken_over();
        for (name, had) in self.names.drain(..).rev() {
            match had {
                Some(mine) => self.client.statements.put_back(name, mine),
                None => drop(self.client.statements.remove(&name)),
            }
        }
        if let Some(had) = self.unnamed.take() {
            self.client.has_unnamed(had);
        }
        // Whether the unnamed statement exists depends on the outcome of the attempt.
        self.server.unnamed = None;
        let mut again = std::mem::take(&mut self.client.replay);
        // The part that was not passed on is still in the stash.
        let left = again.len().saturating_sub(self.consumed).min(self.client.end.stash.len());
        consume(&mut self.client.end.stash, left);
        again.extend_from_slice(&self.client.end.stash);
        self.client.end.stash = again;
    }

    /// Drops the client's unnamed statement.
    pub(crate) fn drops_unnamed(&mut self) {
        let had = self.client.drops_unnamed();
        if self.guarded {
            self.unnamed.get_or_insert(had);
        }
    }

    /// Notes that the server has forgotten all prepared statements, except those that it was sent
    /// since.
    pub(super) fn forget_statements(&mut self, coming: &[Coming]) {
        let named = |n: &[u8]| coming.iter().any(|(_, name)| name.as_deref() == Some(n));
        self.client.statements.retain(named);
        self.server.forget_statements();
        let statements = coming.iter().filter_map(|(statement, _)| statement.as_ref());
        statements.for_each(|statement| self.server.prepared.insert(statement));
    }

    /// Notes that the gateway's own query has failed, and with it the client's transaction block.
    pub(super) fn question_failed(&mut self, error: &[u8]) {
        self.forget_question();
        let why = Fields::parse(error).map(|fields| (fields.code(), fields.message()));
        // With 25P02 the block had failed before, as the client knows.
        if !matches!(why, Ok(("25P02", _))) {
            tracing::info!(?why, "the gateway's own statement made a client's transaction fail");
            self.client.transaction.abort = Abort::Unreported;
        }
    }

    /// Forgets the queries for the transaction's ID that are under way: they get no answer, and
    /// their prepared statement may be gone.
    pub(super) fn forget_question(&mut self) {
        if self.client.transaction.drop_id_queries() {
            self.server.asks_xid = false;
        }
    }

    /// Corrects the notes about requests that were not carried out, the last one first.
    pub(super) fn undo(&mut self, undo: Vec<Undo>) {
        for undo in undo.into_iter().rev() {
            if let Undo::Parse { statement, .. } | Undo::Closed(statement) = &undo {
                self.server.prepared.perhaps(statement);
            }
            self.client.undo(undo);
        }
    }
}

impl Client {
    /// Corrects which statements the client has, after a request that was not carried out.
    pub(crate) fn undo(&mut self, undo: Undo) {
        match undo {
            Undo::Nothing | Undo::ServerDescription { .. } | Undo::Closed(_) => {}
            Undo::Parse { whose, .. } | Undo::Parsed(whose) => match whose {
                Whose::Ours => {}
                // A later one may have replaced it already.
                Whose::Unnamed(which) if which < self.unnamed_count => {}
                Whose::Unnamed(_) => self.unnamed = None,
                Whose::Named(name) => drop(self.statements.remove(&name)),
            },
            Undo::Close { name, mine } => self.statements.put_back(name, mine),
            Undo::CloseAll(all) => self.statements = *all,
        }
    }
}
