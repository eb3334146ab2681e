//! Safety rules that a simulation can leave out.

/// A safety rule that a simulation leaves out, to show that the checks detect this.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Flaw {
    /// No rule is left out.
    #[default]
    None,
    /// R3: a node that promised still receives WAL.
    NoCut,
    /// R4: a writer accepts every standby, whatever its history.
    NoLineage,
    /// R10: the writer serves clients before enough copies hold the marker.
    NoMarker,
    /// R12: answers leave without a check of the lease.
    NoGate,
    /// R13: a new writer does not wait for the old lease.
    NoLeaseWait,
    /// Commits are acknowledged when the writer alone has them.
    EarlyAcknowledgement,
    /// The outcome of a transaction is looked up by its id, even if another transaction has reused
    /// it.
    ReusedIds,
    /// Every later term counts for the reuse of ids, even one that left nothing in the writer's
    /// WAL.
    EveryFork,
    /// A writer reports the outcome of a transaction before it serves clients.
    UnopenedAnswers,
    /// R25: a commit is acknowledged before the writer has flushed it.
    ReleasedUnflushed,
    /// R27: a report leaves out the tail.
    TailUnreported,
    /// R27: the winner of an election does not replay its tail.
    TailUnreplayed,
}

/// Every flaw with its name on the command line.
pub const FLAWS: [(&str, Flaw); 12] = [
    ("no-cut", Flaw::NoCut),
    ("no-lineage", Flaw::NoLineage),
    ("no-marker", Flaw::NoMarker),
    ("no-gate", Flaw::NoGate),
    ("no-lease-wait", Flaw::NoLeaseWait),
    ("early-acknowledgement", Flaw::EarlyAcknowledgement),
    ("reused-ids", Flaw::ReusedIds),
    ("every-fork", Flaw::EveryFork),
    ("unopened-answers", Flaw::UnopenedAnswers),
    ("released-unflushed", Flaw::ReleasedUnflushed),
    ("tail-unreported", Flaw::TailUnreported),
    ("tail-unreplayed", Flaw::TailUnreplayed),
];
