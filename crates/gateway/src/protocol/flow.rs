//! Decides when a client's next message may go to its server.
//!
//! A client may send many groups of messages without waiting for answers, and mostly the gateway
//! passes them on at once. Each exception is a [`Wait`]. Several can apply together, and each ends
//! by its own event.

use crate::protocol::exchange::{Exchange, Kind};

/// Why a client's next message is not passed on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wait {
    /// The previous group is unanswered. This counts only while groups go one at a time.
    PreviousGroup,
    /// The gateway does not know the session's state until everything is answered.
    Barrier,
    /// The server has yet to describe the statement of the next Bind.
    Description,
    /// A cancel request is under way, and must not hit the next statement.
    Cancel,
    /// A pinned client may begin no transaction, as during a change of the writer.
    Writer,
}

/// Whether a group may follow an unanswered one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pipelining {
    Allowed,
    /// The next group may need another server, or the present one may have to be cancelled.
    OneAtATime,
}

/// The progress of a client's messages on one server connection.
#[derive(Debug)]
pub(crate) struct Flow {
    /// A bit for each [`Wait`] that has begun.
    waits: u8,
    pipelining: Pipelining,
    /// The present transaction has sent the end of a group.
    has_request: bool,
    group: OpenGroup,
    /// The last statement may want copy data, so the gateway must send nothing behind it.
    may_copy: bool,
}

/// The group whose Sync or simple query is still to come.
#[derive(Debug, Default)]
struct OpenGroup {
    /// This server is known to suit it.
    is_routed: bool,
    has_bind: bool,
    /// The server has the session's token for its simple query.
    has_token: bool,
    ends_in_barrier: bool,
}

impl Wait {
    const fn bit(self) -> u8 {
        1 << self as u8
    }
}

impl Flow {
    /// Before the group for which the server was chosen.
    pub(crate) fn new(pipelining: Pipelining) -> Self {
        let group = OpenGroup { is_routed: true, ..OpenGroup::default() };
        Self { waits: 0, pipelining, has_request: false, group, may_copy: false }
    }

    /// The answer for which the next message waits, if any. `is_serial`: whether groups must go one at
    /// a time for the moment, although pipelining is allowed.
    #[inline]
    pub(crate) fn awaited_answer(
        &self,
        exchange: &Exchange,
        is_serial: impl FnOnce() -> bool,
    ) -> Option<Wait> {
        if self.waits_for(Wait::Description) {
            return Some(Wait::Description);
        }
        // The answers themselves wait for copy data.
        if exchange.wants_copy_data() {
            return None;
        }
        if self.waits_for(Wait::Barrier) {
            return Some(Wait::Barrier);
        }
        // PostgreSQL ignores the Sync of a group whose COPY reads data, and then owes no end.
        let waits = self.waits_for(Wait::PreviousGroup)
            && (self.pipelining == Pipelining::OneAtATime || is_serial())
            && exchange.owes_end();
        waits.then_some(Wait::PreviousGroup)
    }

    pub(crate) fn waits_for(&self, wait: Wait) -> bool {
        self.waits & wait.bit() != 0
    }

    pub(crate) fn begin(&mut self, wait: Wait) {
        self.waits |= wait.bit();
    }

    pub(crate) fn end(&mut self, wait: Wait) {
        self.waits &= !wait.bit();
    }

    /// Whether the present transaction has sent a Sync or a simple query.
    pub(crate) fn has_request(&self) -> bool {
        self.has_request
    }

    pub(crate) fn stop_pipelining(&mut self) {
        self.pipelining = Pipelining::OneAtATime;
    }

    /// Records that a Sync or a simple query is passed on.
    #[inline]
    pub(crate) fn end_group(&mut self) {
        self.has_request = true;
        self.begin(Wait::PreviousGroup);
        if std::mem::take(&mut self.group).ends_in_barrier {
            self.begin(Wait::Barrier);
        }
    }

    /// Ends the waits for a ReadyForQuery that the exchange has just read. Returns whether that was the
    /// last outstanding answer.
    #[inline]
    pub(crate) fn after_ready(&mut self, exchange: &mut Exchange) -> bool {
        let is_for_client = std::mem::take(&mut exchange.seen.ready);
        let is_ours = std::mem::take(&mut exchange.seen.ours);
        if is_for_client {
            exchange.seen.answered = false;
            // Otherwise each answer would admit a further group, and a pipeline would never drain.
            if !exchange.owed().any(|kind| matches!(kind, Kind::Sync | Kind::Query)) {
                self.end(Wait::PreviousGroup);
            }
        }
        let is_last = (is_for_client || is_ours) && exchange.is_quiet();
        if is_last {
            self.end(Wait::Barrier);
        }
        is_last
    }

    /// Ends the waits for other answers, which have come or will never come.
    #[inline]
    pub(crate) fn after_answers(&mut self, exchange: &mut Exchange) {
        if self.waits_for(Wait::Description) && !exchange.owes_description() {
            self.end(Wait::Description);
        }
        if std::mem::take(&mut exchange.seen.left_out) {
            // The ignored query gets no answer that anything could wait for.
            self.end(Wait::PreviousGroup);
            self.end(Wait::Barrier);
        }
    }

    /// Prepares for a pinned client's next transaction.
    pub(crate) fn next_transaction(&mut self, pipelining: Pipelining) {
        self.pipelining = pipelining;
        self.has_request = false;
        self.end(Wait::Barrier);
    }
}

/// The open group.
impl Flow {
    /// Begins a [`Wait::Barrier`] at the end of the group.
    pub(crate) fn barrier_after_group(&mut self) {
        self.group.ends_in_barrier = true;
    }

    pub(crate) fn is_routed(&self) -> bool {
        self.group.is_routed
    }

    pub(crate) fn after_routing(&mut self) {
        self.group.is_routed = true;
    }

    /// The messages after a Flush belong to the same transaction, but perhaps not on a replica.
    pub(crate) fn after_flush(&mut self, on_replica: bool) {
        self.group.is_routed &= !on_replica;
    }

    pub(crate) fn has_bind(&self) -> bool {
        self.group.has_bind
    }

    pub(crate) fn after_bind(&mut self) {
        self.group.has_bind = true;
    }

    pub(crate) fn has_token(&self) -> bool {
        self.group.has_token
    }

    /// Records that the gateway sets the token before a simple query. If that fails, the server ignores
    /// the query too, so no other may be behind it.
    pub(crate) fn after_token(&mut self) {
        self.group.has_token = true;
        self.barrier_after_group();
    }

    /// Records a statement that may want copy data.
    pub(crate) fn after_copy(&mut self) {
        self.may_copy = true;
    }

    /// Whether the gateway may send a statement behind the group that has just ended. Call this once for
    /// each group. At a barrier, its prepared statements may be about to be dropped.
    pub(crate) fn take_turn_behind(&mut self) -> bool {
        !std::mem::take(&mut self.may_copy) && !self.waits_for(Wait::Barrier)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::exchange::{Kind, Undo};
    use crate::protocol::prepared_statements::Statement;

    struct Connection {
        flow: Flow,
        exchange: Exchange,
    }

    impl Connection {
        fn new(pipelining: Pipelining) -> Self {
            Self { flow: Flow::new(pipelining), exchange: Exchange::default() }
        }

        fn send(&mut self, group: &[Kind]) -> Option<Wait> {
            self.exchange.send_all(group);
            self.flow.end_group();
            self.wait()
        }

        fn receive(&mut self, messages: &[&str]) -> Option<Wait> {
            self.exchange.receive(messages);
            self.flow.after_ready(&mut self.exchange);
            self.flow.after_answers(&mut self.exchange);
            self.wait()
        }

        fn wait(&self) -> Option<Wait> {
            self.flow.awaited_answer(&self.exchange, || false)
        }
    }

    #[test]
    fn a_group_waits_for_the_previous_one_only_without_pipelining() {
        let mut it = Connection::new(Pipelining::Allowed);
        assert_eq!(it.send(&[Kind::Query]), None);
        assert_eq!(it.flow.awaited_answer(&it.exchange, || true), Some(Wait::PreviousGroup));
        it.flow.stop_pipelining();
        assert_eq!(it.receive(&["CSELECT 0\0"]), Some(Wait::PreviousGroup));
        assert_eq!(it.receive(&["ZI"]), None);
    }

    #[test]
    fn a_barrier_lasts_from_the_end_of_its_group_to_the_last_answer() {
        let mut it = Connection::new(Pipelining::Allowed);
        it.send(&[Kind::Query]);
        it.flow.after_token();
        assert_eq!(it.wait(), None);
        assert_eq!(it.send(&[Kind::Query]), Some(Wait::Barrier));
        assert!(!it.flow.has_token() && !it.flow.take_turn_behind());
        assert_eq!(it.receive(&["ZI"]), Some(Wait::Barrier));
        assert_eq!(it.receive(&["ZI"]), None);
        assert_eq!(it.send(&[Kind::Query]), None);
    }

    #[test]
    fn copy_data_passes_a_barrier() {
        let mut it = Connection::new(Pipelining::OneAtATime);
        it.flow.barrier_after_group();
        assert_eq!(it.send(&[Kind::Query]), Some(Wait::Barrier));
        assert_eq!(it.receive(&["G\0\0\0"]), None);
        it.exchange.send_all(&[Kind::CopyEnd]);
        assert_eq!(it.wait(), Some(Wait::Barrier));
    }

    #[test]
    fn nothing_waits_for_the_sync_that_a_copy_ignores() {
        let mut it = Connection::new(Pipelining::OneAtATime);
        assert_eq!(it.send(&[Kind::Execute, Kind::Sync]), Some(Wait::PreviousGroup));
        it.receive(&["G\0\0\0"]);
        it.exchange.send_all(&[Kind::CopyEnd]);
        assert_eq!(it.wait(), None);
    }

    #[test]
    fn nothing_waits_for_a_query_that_a_failed_pipeline_ignores() {
        let mut it = Connection::new(Pipelining::OneAtATime);
        it.flow.barrier_after_group();
        assert_eq!(it.send(&[Kind::Bind, Kind::Query]), Some(Wait::Barrier));
        assert_eq!(it.receive(&["EC22012\0\0"]), None);
    }

    #[test]
    fn a_description_or_an_error_ends_only_the_wait_for_it() {
        for answer in ["n", "EC42P01\0\0"] {
            let mut it = Connection::new(Pipelining::Allowed);
            let statement = Statement::of_text("SELECT");
            let undo = Undo::ServerDescription { statement, name: None, shared: None };
            it.exchange.sent(Kind::DescribeStatement, true, undo);
            it.flow.begin(Wait::Description);
            it.flow.begin(Wait::Cancel);
            assert_eq!(it.receive(&["t\0\0"]), Some(Wait::Description));
            assert_eq!(it.receive(&[answer]), None);
            assert!(it.flow.waits_for(Wait::Cancel));
        }
    }
}
