//! Passes the answers of a server to the client, and notes what they say about the transaction and
//! the session.

use std::io;
use std::task::{Context, Poll};

use bytes::BytesMut;
use quorate_replication::gate::Verdict;
use quorate_wire::backend::Status;
use quorate_wire::frame::put;

use super::{Event, Holds, Relay};
use crate::failover::server_lost;
use crate::limits;
use crate::metrics::counters::add;
use crate::net::buffered_socket::{Scratch, consume};
use crate::pool::fence::Fence;
use crate::pool::server::ended;
use crate::protocol::exchange::Stop;
use crate::relay::retry;

impl Relay<'_> {
    /// Server to client; returns whether anything moved.
    pub(super) fn down(
        &mut self,
        cx: &mut Context<'_>,
        scratch: &mut Scratch,
    ) -> Result<bool, Event> {
        match self.client.end.poll_drain(cx) {
            Poll::Ready(Ok(())) => {}
            Poll::Ready(Err(_)) => return Err(Event::ClientLeft),
            Poll::Pending if self.client.end.out.len() > limits::PENDING_MAX => return Ok(false),
            Poll::Pending => {}
        }
        if !self.server.end.stash.is_empty() && self.stashed(cx)? {
            return Ok(true);
        }
        let n = match self.server.end.io.poll_read(cx, scratch) {
            Poll::Pending => return Ok(false),
            Poll::Ready(Ok(0)) => {
                return Err(Event::ServerLost("the server closed the connection".into()));
            }
            Poll::Ready(Err(error)) => return Err(Event::ServerLost(ended(&error))),
            Poll::Ready(Ok(n)) => n,
        };
        add(&self.client.account.counters.sent, n as u64);
        if self.server.end.stash.is_empty() {
            let used = self.answers(cx, &scratch[..n])?;
            self.server.end.stash.extend_from_slice(&scratch[used..n]);
        } else {
            self.server.end.stash.extend_from_slice(&scratch[..n]);
            self.stashed(cx)?;
        }
        Ok(true)
    }

    /// Handles the stashed bytes of the server; returns whether any could be handled.
    fn stashed(&mut self, cx: &mut Context<'_>) -> Result<bool, Event> {
        let stash = std::mem::take(&mut self.server.end.stash);
        // On an event, the rest is stashed already.
        let used = self.answers(cx, &stash)?;
        self.server.end.stash = stash;
        consume(&mut self.server.end.stash, used);
        self.server.end.slim();
        Ok(used > 0)
    }

    /// Handles bytes of the server; returns how many. On an event, the rest is stashed.
    fn answers(&mut self, cx: &mut Context<'_>, input: &[u8]) -> Result<usize, Event> {
        // R12: asked after PostgreSQL produced the bytes, before they leave.
        if std::mem::take(&mut self.cleared) < input.len() {
            match self.server.fence.as_ref().map_or(Verdict::Pass, Fence::check) {
                Verdict::Pass if !self.awaits_quorum(input) => {}
                Verdict::Pass | Verdict::Hold => return Err(self.keep(input, Event::Hold)),
                Verdict::Cut => return Err(Event::Cut),
            }
        }
        if !self.stand_ins.is_empty() && self.awaits_signals(input) {
            return Err(self.keep(input, Event::Signalled));
        }
        if self.first.is_none() && self.client.handle.began.get().is_some() {
            self.first = Some(self.now());
        }
        let exchange = &mut self.server.exchange;
        if !self.guarded && self.client.held.is_empty() && exchange.takes_whole(input) {
            let sent = self.client.end.send(cx, input);
            if self.settle_end() {
                self.client.transaction.continues();
            }
            return sent.map(|()| input.len()).map_err(|_| Event::ClientLeft);
        }
        let stops_at_error = self.guarded && self.holds != Holds::AllWithError;
        let (used, stop) = match exchange.take(input, &mut self.cuts, stops_at_error) {
            Ok(taken) => taken,
            Err(error) => return Err(Event::ServerLost(error.to_string())),
        };
        exchange.virtual_answers(&mut self.cuts);
        let sent = self.reply(cx, input);
        self.cuts.clear();
        // Noted even if the client has left: the server connection may serve others.
        self.settle_seen();
        sent.map_err(|_| Event::ClientLeft)?;
        match stop {
            Stop::More if self.is_oversized() => Err(Event::Oversized),
            Stop::More => Ok(used),
            Stop::Fatal(code, why) => {
                self.dismissed = code == server_lost::DISMISSED;
                Err(Event::ServerLost(why))
            }
            Stop::Refused(code) => Err(self.keep(&input[used..], Event::Refused(code))),
            Stop::CancelledWait(len) => Err(self.keep(&input[used..], Event::CancelledWait(len))),
        }
    }

    fn is_oversized(&self) -> bool {
        !matches!(self.holds, Holds::Beginning(_))
            && self.client.held.len() > limits::FRESH_ANSWER_MAX
    }

    /// From here on, the request cannot be repeated.
    pub(crate) fn unguard(&mut self) {
        self.guarded = false;
        self.server.exchange.to_the_end = false;
        self.worker.keep_spare(std::mem::take(&mut self.client.replay));
    }

    /// Sends an answer that was held back to its end.
    pub(crate) async fn release(&mut self) {
        self.unguard();
        // A client that is gone shows at the next read.
        let _ = std::future::poll_fn(|cx| Poll::Ready(self.reply(cx, &[]))).await;
    }

    /// Stashes what is left to handle after an event.
    fn keep(&mut self, rest: &[u8], event: Event) -> Event {
        self.server.end.stash = BytesMut::from(rest);
        event
    }

    /// Sends the parts for the client, or holds them back until the answer has surely begun.
    pub(super) fn reply(&mut self, cx: &mut Context<'_>, input: &[u8]) -> io::Result<()> {
        let exchange = &self.server.exchange;
        let begun = exchange.seen.ready || exchange.seen.answered && !exchange.to_the_end;
        if let Holds::Beginning(most) = self.holds
            && self.guarded
            && (begun || self.client.held.len() > most)
        {
            self.unguard();
        }
        if self.cuts.is_empty() && (self.guarded || self.client.held.is_empty()) {
            return Ok(());
        }
        self.room.clear();
        let bytes = self.cuts.join(input, &mut self.room);
        if self.guarded {
            self.client.held.extend_from_slice(bytes);
            return Ok(());
        }
        if !self.client.held.is_empty() {
            let held = std::mem::take(&mut self.client.held);
            // One write for both where that is cheap.
            if held.len() + bytes.len() <= limits::CHUNK {
                let mut both = held;
                both.extend_from_slice(bytes);
                return self.client.end.send(cx, &both);
            }
            self.client.end.send(cx, &held)?;
        }
        self.client.end.send(cx, bytes)
    }

    /// Notes the end of an answer, if there was one; returns whether a transaction is still open.
    fn settle_end(&mut self) -> bool {
        if self.server.exchange.seen.ready {
            self.answered();
        }
        let seen = &mut self.server.exchange.seen;
        if seen.ready {
            seen.answered = false;
            self.pausing = false;
        }
        if !(std::mem::take(&mut seen.ready) | std::mem::take(&mut seen.ours)) {
            return false;
        }
        let quiet = self.server.exchange.is_quiet();
        self.barrier &= !quiet;
        self.names_open &= !quiet;
        if quiet {
            self.client.transaction.abort.settle(self.server.exchange.status == Status::Failed);
        }
        quiet && self.server.exchange.status != Status::Idle
    }

    /// Notes everything else that the server's messages said.
    fn settle_seen(&mut self) {
        let goes_on = self.settle_end();
        for told in std::mem::take(&mut self.server.exchange.seen.told) {
            self.told(&told);
        }
        self.learns = self.learns && self.server.exchange.owes_word();
        let seen = &mut self.server.exchange.seen;
        if let Some(coming) = seen.forgot.take() {
            if std::mem::take(&mut seen.discarded) {
                self.client.transaction.after_discard();
            }
            self.forget_statements(&coming);
        }
        let seen = &mut self.server.exchange.seen;
        if let Some(what) = seen.too_large.take() {
            self.too_large(what);
        }
        let seen = &mut self.server.exchange.seen;
        if !seen.parameters.is_empty() {
            self.server.note_reported();
        }
        let seen = &mut self.server.exchange.seen;
        if let Some(error) = seen.our_error.take() {
            self.question_failed(&error);
        }
        let seen = &mut self.server.exchange.seen;
        // Here the gateway only asks for transaction IDs. Their rows begin with two bytes of count
        // and four of length.
        for row in std::mem::take(&mut seen.rows) {
            self.client.transaction.after_id_answer(row.get(6..).and_then(number));
        }
        if goes_on {
            // After the IDs, which belong to the transaction that has ended.
            self.client.transaction.continues();
        }
        if std::mem::take(&mut seen.left_out) {
            // The ignored query gets no answer that anything could wait for.
            (self.pausing, self.barrier) = (false, false);
        }
        if std::mem::take(&mut seen.lacks_sync) {
            put(&mut self.server.end.out, b'S', |_| {});
        }
        let failed = seen.error.is_some();
        if let Some(code) = seen.error.take() {
            self.client.transaction.after_error();
            // Whether the unnamed statement exists depends on where in the pipeline the error was.
            self.server.unnamed = None;
            if retry::is_stale(code) {
                self.reused.iter().for_each(|s| self.server.prepared.doubt(s));
            }
        }
        if failed {
            self.forget_taken_over();
            self.forget_question();
        }
        let seen = &mut self.server.exchange.seen;
        if !seen.undo.is_empty() {
            let undo = std::mem::take(&mut seen.undo);
            self.undo(undo);
        }
    }
}

/// A number in text form.
fn number(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}
