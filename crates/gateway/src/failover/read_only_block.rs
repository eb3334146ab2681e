//! Decides whether a block that has only read goes on with the next writer. Pure.
//!
//! Under `READ COMMITTED` each statement has its own snapshot, so no answer needs to be compared.
//! [`BlockReads`](crate::transaction::block_reads::BlockReads) excludes the blocks that have written,
//! locked or opened a cursor, as far as their texts show that.

use quorate_core::Term;

use crate::is_sabotaged;
use crate::transaction::Ending;
use crate::transaction::block_reads::LastRequest;
use crate::world::View;

/// Why a block does not go on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// An operator or a timeout may have ended it.
    SameTerm,
    /// Its unanswered request may have had effects that survive a rollback.
    OutsideEffects,
    /// It may have read commits that the next writer lacks.
    LostCommits,
    /// A view or a function may have written or locked.
    VolatileCode,
    /// `now()` would change.
    Clock,
    /// Its statements share a snapshot.
    Isolation,
    /// Its locks might have kept that DDL out.
    Ddl,
    /// No writer took it in time, or its client has cancelled.
    NoServer,
}

impl Obstacle {
    /// Fails if the obstacle applies.
    pub(crate) fn check(self, applies: bool) -> Result<(), Self> {
        if applies && !is_sabotaged(self.rule()) { Err(self) } else { Ok(()) }
    }

    fn rule(self) -> &'static str {
        match self {
            Self::SameTerm => "block-term",
            Self::OutsideEffects => "outside-effects",
            Self::LostCommits => "block-timing",
            Self::VolatileCode => "block-volatile",
            Self::Clock => "block-clock",
            Self::Isolation => "block-isolation",
            Self::Ddl => "block-ddl",
            Self::NoServer => "block-server",
        }
    }
}

/// Whether an unanswered request in such a block has committed no write.
pub(crate) fn may_repeat(request: LastRequest, ending: Option<Ending>) -> bool {
    match ending {
        None => !request.is_opaque,
        Some(Ending::Commit) if request.statements == 1 => !request.is_opaque,
        // Its answer needs no server.
        Some(Ending::Rollback) => false,
        Some(Ending::Commit | Ending::Other) => is_sabotaged("block-commit"),
    }
}

/// Whether the writer of `next` directly continues the WAL of `lost`, with all acknowledged commits.
pub(crate) fn keeps_commits(view: &View, lost: Term, next: Term) -> bool {
    let is_child = view.fork.is_some_and(|fork| fork.term == next && fork.from.term == lost);
    (is_child || next == lost)
        && view.last_loss <= Some(lost)
        && view.wal_began.is_none_or(|began| began.term <= lost)
}

/// Whether each statement has its own snapshot at this value of `transaction_isolation`.
pub(crate) fn has_own_snapshots(level: &[u8]) -> bool {
    matches!(level, b"read committed" | b"read uncommitted")
}
