//! The ways in which a comparison fails.

use std::fmt;

/// A kind of violation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Kind {
    /// The gateway's answer differs from PostgreSQL's.
    DifferentAnswer,
    /// A second connection sees other rows than on PostgreSQL.
    DifferentRows,
    /// A statement ran more or less often than on PostgreSQL.
    DifferentRuns,
    /// A statement read another number of pages than on PostgreSQL.
    DifferentCost,
    /// A session went on without a setting of its login.
    LostSetting,
    /// A statement that its client had cancelled ran on the next writer.
    RanAfterCancel,
    /// A commit, a write or a return to a savepoint got no error in a lost block.
    LostBlock,
    /// An acknowledged row does not exist.
    LostWrite,
    /// A row exists although its rollback was reported, or its commit was never sent.
    UntrueRollback,
    /// A row exists more often than it was sent.
    RepeatedWrite,
    /// A commit was acknowledged while no standby could have it.
    EarlyAcknowledgement,
    /// Another session learned of a row while no standby could have it.
    EarlyRead,
    /// An answer is missing or out of order.
    BrokenProtocol,
    /// A connection stayed open although its work was lost, or must not be repeated.
    OpenAfterLoss,
    /// A session went on after a fault, with other answers than without that fault.
    NoticedLoss,
    /// A session has ended, although the gateway promises to hide this fault from it.
    NeedlessError,
}

/// A broken promise.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// Which promise.
    pub kind: Kind,
    /// What broke it, in one line.
    pub detail: String,
}

/// A violation, and the session that shows it.
#[derive(Debug, Clone)]
pub struct Failure {
    /// The violation.
    pub violation: Violation,
    /// The session's route, messages and answers.
    pub listing: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}\n{}", self.violation.kind, self.violation.detail, self.listing)
    }
}
