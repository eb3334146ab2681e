//! The bytes and times of a client's requests, for `SHOW STATS`, the latencies and pacing.

use std::rc::Rc;

use crate::client::pacing::Write;
use crate::client::{Client, transaction_times};
use crate::metrics::counters::add;
use crate::pool::server::Server;
use crate::routing::monotonic_reads::skips_copies;
use crate::worker::handle::State;
use crate::worker::thread::{Micros, Worker};

/// What a client has used of one server connection.
#[derive(Default)]
pub(super) struct Usage {
    /// Bytes of the client that were handled.
    consumed: usize,
    /// Those of them that belong to earlier transactions.
    consumed_before: usize,
    query_began: Option<Micros>,
    /// When the answer to the current transaction began.
    first_answer: Option<Micros>,
    /// The time, if it was read since the last wait.
    now: Option<Micros>,
}

impl Usage {
    pub(super) fn new(client: &Client) -> Self {
        Self { query_began: client.handle.began.get(), ..Self::default() }
    }

    pub(super) fn consumed(&self) -> usize {
        self.consumed
    }

    /// Reads the clock at most once between two waits.
    pub(super) fn now(&mut self, worker: &Worker) -> Micros {
        *self.now.get_or_insert_with(|| worker.micros())
    }

    pub(super) fn after_wait(&mut self) {
        self.now = None;
    }

    /// Counts bytes of the client.
    #[inline]
    pub(super) fn after_requests(&mut self, worker: &Worker, client: &Client, bytes: usize) {
        self.consumed += bytes;
        add(&client.account.counters.received, bytes as u64);
        if bytes > 0 && self.query_began.is_none() {
            self.query_began = Some(self.now(worker));
        }
        if bytes > 0 && client.handle.began.get().is_none() {
            // A pinned client begins another transaction.
            client.handle.began.set(Some(self.now(worker)));
            client.handle.state.set(State::Active);
        }
    }

    #[inline]
    pub(super) fn before_answer(&mut self, worker: &Worker, client: &Client) {
        if self.first_answer.is_none() && client.handle.began.get().is_some() {
            self.first_answer = Some(self.now(worker));
        }
    }

    /// Counts an answered query.
    #[inline]
    pub(super) fn after_query(&mut self, worker: &Worker, client: &Client) {
        let took =
            self.query_began.take().map_or(0, |began| self.now(worker).saturating_sub(began));
        client.account.counters.answered(took);
    }

    /// Counts a finished transaction, and records its size if writes are paced.
    #[inline]
    pub(super) fn after_transaction(
        &mut self,
        worker: &Rc<Worker>,
        client: &mut Client,
        server: &mut Server,
    ) {
        client.account.counters.served(client.routing.route.get());
        let ended = self.now(worker);
        let changed_rows = std::mem::take(&mut server.exchange.changed_rows);
        let before = std::mem::replace(&mut self.consumed_before, self.consumed);
        let transaction = &client.transaction;
        if worker.pace().is_on() && transaction.may_write() && !transaction.has_null_id() {
            let write = Write {
                began: client.handle.began.get().unwrap_or(ended),
                ended,
                xid: transaction.id(),
                changed_rows,
                request_bytes: self.consumed.saturating_sub(before) as u64,
                is_asynchronous: skips_copies(client),
            };
            client.recent.pacing.record(worker, server, write);
        }
        transaction_times::ends(client, server, self.first_answer.take(), ended);
    }
}
