//! Queries the ID of a client's transaction before the client ends it. With the ID, the gateway can
//! look up the outcome of a `COMMIT` whose answer was lost.

use quorate_wire::backend::Status;
use quorate_wire::sql::Script;

use crate::pool::server::Part;
use crate::relay::Relay;
use crate::relay::own_statements::Before;
use crate::transaction::IdQuery;

/// The name of the prepared query.
const NAME: &[u8] = b"quorate_xid";
const TEXT: &[u8] = b"SELECT pg_catalog.pg_current_xact_id_if_assigned()";

impl Relay<'_> {
    /// Queries the ID after the client's messages, if these may have written.
    ///
    /// That costs one more answer, which wakes both sides. Where transactions mostly continue, the
    /// query is sent together with the next statement instead. It also waits `in_pipeline`: it ends
    /// in a Sync, but after an error the server must ignore everything up to the client's own Sync.
    pub(crate) fn ask_behind_or_later(&mut self, in_pipeline: bool) {
        let is_later = in_pipeline || self.client.account.more_follows();
        let copies = std::mem::take(&mut self.copies);
        // At a barrier, the prepared query is about to be dropped with the others.
        let is_free = !copies && !self.barrier && self.client.left == 0;
        if !is_later && is_free && self.client.transaction.needs_id_now() && self.may_query_id() {
            self.query_id(IdQuery::Behind);
        }
    }

    /// Queries the ID before a simple query is passed on. Returns whether the client's query must
    /// wait for the answer.
    pub(crate) fn ask_before(&mut self, script: &Script) -> bool {
        if self.client.transaction.follows_first_write() {
            self.client.account.note_continuation(!script.ends);
        }
        let is_free = self.may_query_id() && self.server.exchange.is_quiet();
        let query = self.client.transaction.id_query_before(script).filter(|_| is_free);
        let Some(query) = query else { return false };
        self.query_id(query);
        // If the query for the ID fails, the server ignores the client's, too: nothing else may
        // follow it.
        self.barrier_due |= query != IdQuery::Alone;
        query == IdQuery::Alone
    }

    /// Queries the ID before a Parse or a Bind of this text.
    pub(crate) fn ask_in_pipeline(&mut self, script: &Script) {
        // Drivers may send Close messages first.
        if !self.client.transaction.looks_for_id()
            || !self.may_query_id()
            || !self.server.exchange.owes_only_closes()
        {
            return;
        }
        if self.client.transaction.follows_first_write() {
            self.client.account.note_continuation(!script.ends);
        }
        if self.client.transaction.id_query_before(script).is_some() {
            self.query_id(if script.ends { IdQuery::InPipeline } else { IdQuery::WithGroup });
        }
    }

    fn may_query_id(&self) -> bool {
        self.server.exchange.status == Status::InTransaction
            && self.server.exchange.is_in_block()
            && matches!(self.server.part, Part::Writer(_))
            && self.worker.resolves()
    }

    fn query_id(&mut self, query: IdQuery) {
        let transaction = &mut self.client.transaction;
        transaction.after_id_query(query);
        // Code that the gateway has not read may have deallocated the query.
        let hidden = self.client.account.functions().hidden_code();
        if !self.server.asks_xid || transaction.may_leave_state(hidden) {
            self.prepare_own(NAME, TEXT);
            self.server.asks_xid = true;
        }
        let before = match query {
            IdQuery::WithNext => Before::Query,
            IdQuery::WithGroup => Before::Messages,
            IdQuery::InPipeline => Before::Commit,
            IdQuery::Alone | IdQuery::Behind => Before::Pause,
        };
        self.run_own(NAME, before);
    }
}
