//! Where a transaction is between its beginning and its end, by what the client has sent.

use quorate_wire::sql::{Script, Verb};

use crate::transaction::statements::is_housekeeping;

/// How the client has asked to end a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    Commit,
    Rollback,
    /// By one of several statements in a text, by a prepared statement, or with `AND CHAIN`.
    Other,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    /// No statement was sent.
    #[default]
    Idle,
    Open,
    /// The client got an error. A rollback to a savepoint does not change this.
    Failed,
    Ending {
        how: Ending,
        after_error: bool,
    },
}

/// The phase, and what the server may be doing with the statements that it has not answered yet.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Progress {
    phase: Phase,
    /// The first statement was `BEGIN`.
    has_begin: bool,
    /// The last statement that began or ended a block began one.
    leaves_block_open: bool,
    /// `ROLLBACK TO` was sent since the last complete answer, so a failed block may continue.
    may_recover: bool,
    /// An end was sent, yet the block is still open. A bound `COMMIT` may run later.
    has_bound_end: bool,
    /// A driver's own statement was sent since the last complete answer.
    has_housekeeping: bool,
}

impl Progress {
    pub(super) fn after_begin() -> Self {
        Self { phase: Phase::Open, has_begin: true, leaves_block_open: true, ..Self::default() }
    }

    pub(super) fn after(&mut self, script: &Script) {
        self.has_begin |= self.phase == Phase::Idle && matches!(script.first, Verb::Begin(_));
        self.sends(script.ends.then_some(match script.first {
            Verb::Commit { chain: false } if script.statements == 1 => Ending::Commit,
            Verb::Rollback { chain: false } if script.statements == 1 => Ending::Rollback,
            _ => Ending::Other,
        }));
        self.leaves_block_open = script.opens.unwrap_or(self.leaves_block_open);
        self.may_recover |= matches!(script.first, Verb::RollbackTo);
        self.has_housekeeping |= is_housekeeping(script.first);
    }

    /// Records a statement, and how it ends the transaction.
    pub(super) fn sends(&mut self, end: Option<Ending>) {
        let after_error = self.has_failed();
        self.phase = match (self.phase, end) {
            // This statement belongs to a next transaction, about which nothing is known.
            (Phase::Ending { .. }, _) => Phase::Ending { how: Ending::Other, after_error },
            (_, Some(how)) => Phase::Ending { how, after_error },
            (Phase::Idle | Phase::Open, None) => Phase::Open,
            (Phase::Failed, None) => Phase::Failed,
        };
    }

    /// Records that a portal runs which was bound earlier.
    pub(super) fn runs_older_portal(&mut self) {
        if self.has_bound_end {
            self.sends(Some(Ending::Other));
        }
    }

    pub(super) fn fails(&mut self) {
        self.phase = match self.phase {
            Phase::Ending { how, .. } => Phase::Ending { how, after_error: true },
            Phase::Idle | Phase::Open | Phase::Failed => Phase::Failed,
        };
    }

    /// Everything sent is answered, and a block is open. Returns whether an end was sent: then this
    /// is the next transaction, or the same one after its end failed.
    pub(super) fn continues(&mut self) -> bool {
        self.may_recover = false;
        self.has_housekeeping = false;
        let Phase::Ending { after_error, .. } = self.phase else { return false };
        self.phase = if after_error { Phase::Failed } else { Phase::Open };
        self.has_bound_end = true;
        true
    }

    pub(crate) fn ending(self) -> Option<Ending> {
        match self.phase {
            Phase::Ending { how, .. } => Some(how),
            Phase::Idle | Phase::Open | Phase::Failed => None,
        }
    }

    /// Whether no statement was sent.
    pub(crate) fn is_idle(self) -> bool {
        self.phase == Phase::Idle
    }

    pub(crate) fn has_failed(self) -> bool {
        matches!(self.phase, Phase::Failed | Phase::Ending { after_error: true, .. })
    }

    pub(super) fn has_begin(self) -> bool {
        self.has_begin
    }

    /// Whether `BEGIN` came first, and neither an end nor an error since.
    pub(crate) fn is_in_own_block(self) -> bool {
        self.has_begin && self.phase == Phase::Open
    }

    /// Whether the client expects to be in a block after all that it has sent.
    pub(crate) fn leaves_block_open(self) -> bool {
        self.leaves_block_open
    }

    pub(crate) fn has_housekeeping(self) -> bool {
        self.has_housekeeping
    }

    pub(crate) fn may_recover(self) -> bool {
        self.may_recover
    }
}
