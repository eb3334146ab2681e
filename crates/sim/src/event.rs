//! The events of a history, and the messages between hosts.

use std::rc::Rc;

use quorate_core::health::{Beat, BeatAnswer};
use quorate_core::report::Report;
use quorate_core::{Command, Lsn, Moment, Term, TimelineId};

use crate::agent::JobEnd;
use crate::agent::tails::Tail;
use crate::fate::{Fate, Transaction};
use crate::raft::{RaftMessage, Stored};
use crate::wal::Point;

/// A message from one host to another.
#[derive(Debug, Clone)]
pub(crate) enum Message {
    Beat {
        beat: Rc<Beat>,
        /// The process that sent the heartbeat, and its time. An answer to an earlier process
        /// belongs to a closed connection, and its time may be of a clock that has restarted.
        sent: (u64, Moment),
    },
    BeatAnswer {
        answer: BeatAnswer,
        sent: (u64, Moment),
    },
    /// The host rejects the connection because Quorate does not run.
    Refused,
    Raft(RaftMessage),
    Propose {
        proposal: u64,
        command: Box<Command>,
    },
    /// A proposal has ended: it was applied or rejected.
    Proposed {
        proposal: u64,
    },
    Hello {
        stream: u64,
        term: Term,
        end: Report,
    },
    Welcome {
        stream: u64,
        timeline: TimelineId,
        forks: Rc<[(TimelineId, Lsn)]>,
    },
    Unwelcome {
        stream: u64,
        why: Unwelcome,
    },
    Wal {
        stream: u64,
        end: Point,
    },
    Early {
        stream: u64,
        tail: Tail,
    },
    /// The answer to early WAL.
    Stored {
        stream: u64,
        run: u64,
        end: u64,
    },
    Feedback {
        stream: u64,
        flushed: u64,
        applied: u64,
    },
    Closed {
        stream: u64,
    },
    Request {
        operation: u64,
        term: Term,
    },
    Reply {
        operation: u64,
        served: bool,
    },
    /// Asks for the outcome of a transaction.
    Ask {
        operation: u64,
        transaction: Transaction,
    },
    Fate {
        operation: u64,
        fate: Fate,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unwelcome {
    Diverged { fork: Lsn },
    NotServing,
}

/// An event.
#[derive(Debug, Clone)]
pub(crate) enum Event {
    Deliver {
        from: usize,
        to: usize,
        message: Message,
    },
    /// An event of Quorate on a host. It is dropped if another process runs by then.
    Agent {
        node: usize,
        life: u64,
        what: AgentEvent,
    },
    /// An event of PostgreSQL on a host, with the same rule.
    Server {
        node: usize,
        life: u64,
        what: ServerEvent,
    },
    Client {
        client: usize,
        operation: u64,
        what: ClientEvent,
    },
    Do(usize),
    /// The periodic checks run.
    Look,
}

#[derive(Debug, Clone)]
pub(crate) enum AgentEvent {
    Cycle,
    Coordinate,
    Beat,
    Probe,
    Election { epoch: u64 },
    LeaderBeat,
    Stored { stored: Box<Stored>, messages: Vec<(usize, RaftMessage)> },
    Promised { term: Term },
    JobDone { job: u64, end: JobEnd },
    FeedRetry { stream: u64 },
    TailFlushed { stream: u64, tail: Tail },
    PauseOver,
    MarkerRetry { term: Term },
    DrainStep { term: Term },
    ProposalLate { proposal: u64 },
}

#[derive(Debug, Clone)]
pub(crate) enum ServerEvent {
    Flushed {
        end: Point,
    },
    Replayed {
        depth: u64,
    },
    /// A transaction ends.
    Commit {
        operation: u64,
        transaction: Transaction,
    },
    /// A standby reports its position although nothing has changed.
    StatusDue,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum ClientEvent {
    Begin,
    GiveUp,
    /// An answer that was held asks the gate again.
    Pass {
        node: usize,
        life: u64,
    },
    /// The client asks again for the outcome of its transaction.
    Ask,
}
