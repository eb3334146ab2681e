//! A transaction block that a client has, but no server: the gateway answers for it.
//!
//! ```text
//!   None ── BEGIN, at the level fresh ─▶ Deferred ── a server begins it, or it ends ─▶ None
//!     │                                     │ an error, or no server
//!     └──── its server is lost ──────────▶ Lost ──── the client ends it ─────────────▶ None
//! ```

use quorate_wire::backend::Report;

/// The variants are boxed, because few clients ever have one.
#[derive(Default)]
pub(crate) enum LocalBlock {
    /// The client is in no block, or its server has it.
    #[default]
    None,
    /// No server has begun it yet.
    Deferred(Box<DeferredBlock>),
    Lost(Box<Lost>),
}

/// The state of a client whose transaction block was lost with the server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Lost {
    /// The client has yet to get this error.
    Unreported(Report),
    /// The client got this error, but may have ignored it. An attempt to commit gets it again.
    Reported(Report),
    /// The transaction was an implicit one. The client's next request gets this error, which ends it.
    Implicit(Report),
    /// The client's own statement has failed on a replica, and the block ends as on PostgreSQL.
    Failed {
        /// The statement that began the block, whose modes `AND CHAIN` keeps.
        begin: Vec<u8>,
    },
}

/// See `session/deferred_block.rs`.
pub(crate) struct DeferredBlock {
    /// The client's statement that began it.
    pub(crate) begin: Vec<u8>,
    /// A replica has answered a query of it.
    pub(crate) has_read: bool,
}

impl LocalBlock {
    pub(crate) fn is_none(&self) -> bool {
        matches!(self, Self::None)
    }

    pub(crate) fn is_deferred(&self) -> bool {
        matches!(self, Self::Deferred(_))
    }

    pub(crate) fn is_lost(&self) -> bool {
        matches!(self, Self::Lost(_))
    }

    /// Records the loss of the client's transaction.
    pub(crate) fn lose(&mut self, lost: Lost) {
        *self = Self::Lost(Box::new(match lost {
            // Only for its server was the transaction an implicit one.
            Lost::Implicit(report) if self.is_deferred() => Lost::Unreported(report),
            lost => lost,
        }));
    }

    /// Ends the block if it is deferred.
    pub(crate) fn take_deferred(&mut self) -> Option<Box<DeferredBlock>> {
        match std::mem::take(self) {
            Self::Deferred(block) => return Some(block),
            other => *self = other,
        }
        None
    }

    /// Ends the block if it is lost.
    pub(crate) fn take_lost(&mut self) -> Option<Lost> {
        match std::mem::take(self) {
            Self::Lost(lost) => return Some(*lost),
            other => *self = other,
        }
        None
    }
}

/// The ReadyForQuery message outside of a block.
const READY_IDLE: &[u8] = b"Z\0\0\0\x05I";

impl DeferredBlock {
    /// Gives a replica's complete answer the status of this block. False if it has no such end.
    pub(crate) fn adopt(&mut self, answer: &mut [u8], has_failed: bool) -> bool {
        let is_complete = answer.ends_with(READY_IDLE);
        if let Some(status) = answer.last_mut().filter(|_| is_complete) {
            *status = if has_failed { b'E' } else { b'T' };
            self.has_read = true;
        }
        is_complete
    }
}
