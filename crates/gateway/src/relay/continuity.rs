//! Keeps what the gateway needs to carry a request over to the next writer.

use quorate_wire::backend::Status;
use quorate_wire::frame::HEADER;

use crate::failover::single_write::{self, Evidence, Id, SentWrite};
use crate::is_sabotaged;
use crate::pool::server::Part;
use crate::protocol::exchange::Kind;
use crate::protocol::group::Group;
use crate::protocol::holdback::Holds;
use crate::protocol::message::Message;
use crate::relay::{Relay, transaction_id};

impl Relay<'_> {
    /// Before the group for which the server was chosen is sent.
    pub(crate) fn watch_first(&mut self, group: &Group) {
        let Part::Writer(term) = self.server.part else { return };
        if !group.whole || self.server.forced || self.client.options.only_reads.is_some() {
            return;
        }
        let is_write = group.is_single_write() && self.worker.resolves();
        if is_write {
            let streams = single_write::streams_term(&self.worker.view(), term);
            let received = streams.then(|| self.worker.world.received()).flatten();
            let after = received.filter(|position| position.term == term);
            self.write = Some(SentWrite { after, asks_for_id: false });
        }
        if (is_write || group.block.stays_open) && self.client.holdback.is_transparent() {
            self.begin_copy();
        }
    }

    /// Before a message is handled: a request in a block that has only read may begin with it.
    #[inline]
    pub(super) fn watch_message(&mut self) {
        let cancelled = &self.client.handle.cancelled;
        if cancelled.get() && self.usage.consumed() > 0 && self.server.exchange.is_quiet() {
            // That was for an earlier request.
            cancelled.set(false);
        }
        if self.client.transaction.block_reads.is_resumable()
            && self.client.holdback.is_transparent()
            && self.server.exchange.is_quiet()
            && self.server.exchange.status == Status::InTransaction
        {
            self.begin_copy();
        }
    }

    fn begin_copy(&mut self) {
        self.client.holdback.begin(Holds::Unanswered, self.worker.spare());
        self.client.statements.record_from_here();
        self.client.transaction.block_reads.before_request();
    }

    /// After the message at the beginning of `input` was handled.
    #[inline]
    pub(super) fn copy_message(&mut self, message: &Message<'_>, input: &[u8]) {
        let holdback = &mut self.client.holdback;
        if holdback.holds() != Holds::Unanswered {
            return;
        }
        // After a Flush, the client waits for the answers that are held.
        if message.tag == b'H'
            || !message.is_whole()
            || !holdback.copy(&input[..HEADER + message.len])
        {
            self.stop_holding();
        }
    }

    /// Before the client gets bytes of the server.
    #[inline]
    pub(super) fn end_copy(&mut self, input: &[u8]) {
        if self.client.holdback.holds() != Holds::Unanswered || self.cuts.is_empty() {
            return;
        }
        if self.server.exchange.seen.ready || !is_sabotaged("block-partial") {
            return self.stop_holding();
        }
        self.room.clear();
        self.client.end.out.extend_from_slice(&self.client.holdback.take_answer());
        self.client.end.out.extend_from_slice(self.cuts.join(input, &mut self.room));
        self.cuts.clear();
    }

    /// Before a Sync: asks for the answer and the ID of a single write, ahead of its commit.
    #[inline]
    pub(super) fn before_sync(&mut self) {
        let Self { client, server, flow, write: Some(write), .. } = self else { return };
        let spec = client.account.spec();
        // The limits on results replace answers, and cancel whatever runs.
        write.asks_for_id = client.holdback.is_active()
            && spec.rows_max.or(spec.bytes_max).is_none()
            && server.exchange.owed().any(|kind| kind == Kind::Execute);
        if write.asks_for_id {
            transaction_id::before_sync(client, server, flow);
            client.holdback.hold_until_commit();
        }
    }

    /// After the loss of the server: what is known, if only this group's single write is unanswered.
    pub(crate) fn lost_write(&self, group: &Group) -> Option<(SentWrite, Evidence)> {
        let Self { client, server, .. } = self;
        let write = self.write?;
        if client.holdback.request_len() != group.len || client.holdback.holds() == Holds::Rows {
            return None;
        }
        let id = match client.transaction.id() {
            _ if !write.asks_for_id => Id::NotAsked,
            Some(id) => Id::Known(id),
            None if client.transaction.has_null_id() => Id::Null,
            None => Id::Missing,
        };
        // A stream to another node may have sent bytes before it reported an error.
        let is_sent = self.flow.has_request()
            && !client.transaction.progress().is_idle()
            && (!server.here || server.end.out.is_empty());
        Some((write, Evidence { id, is_sent, process_ended: server.exchange.seen.process_ended }))
    }
}
