//! Whether a client's Execute messages have opened a transaction that only its next Sync ends.
//!
//! ReadyForQuery cannot tell. None comes before the Sync, and from PostgreSQL 18 on, a simple query
//! within such a transaction reports it as a block.

use quorate_wire::backend::Status;

use super::Exchange;

/// Beginnings of the command tags that end a transaction.
const ENDS: [&[u8]; 3] = [b"COMMIT", b"ROLLBACK", b"PREPARE TRANSACTION"];

/// The same for statements that may commit by themselves, if they are first in their transaction.
const MAY_COMMIT: [&[u8]; 8] =
    [b"VACUUM", b"DISCARD ALL", b"CLUSTER", b"REPACK", b"REINDEX", b"CREATE ", b"ALTER ", b"DROP "];

/// The effect of the answered Execute messages since the client's last Sync.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pipeline {
    /// None: the last ReadyForQuery still tells the truth.
    Synced,
    /// They have ended the transaction.
    Ended,
    /// They have opened one, which a Sync may commit.
    Implicit,
}

impl Pipeline {
    /// After the answer to an Execute, with this command tag.
    pub(super) fn after_execute(self, tag: &[u8], status: Status) -> Self {
        let is_among = |tags: &[&[u8]]| tags.iter().any(|it| tag.starts_with(it));
        match self {
            _ if is_among(&ENDS) => Self::Ended,
            Self::Synced if status != Status::Idle => Self::Synced,
            Self::Synced | Self::Ended if is_among(&MAY_COMMIT) => Self::Ended,
            Self::Synced | Self::Ended | Self::Implicit => Self::Implicit,
        }
    }

    /// After the answer to a simple query.
    pub(super) fn after_query(self, status: Status) -> Self {
        match (self, status) {
            (Self::Implicit, Status::InTransaction) => Self::Implicit,
            _ => Self::Synced,
        }
    }
}

impl Exchange {
    /// Whether a Sync may commit statements that the server has answered.
    pub(crate) fn is_implicit(&self) -> bool {
        self.pipeline == Pipeline::Implicit
    }

    /// Whether the answers so far surely leave a transaction block open, failed or not.
    pub(crate) fn is_in_block(&self) -> bool {
        self.pipeline == Pipeline::Synced && self.status != Status::Idle
    }
}
