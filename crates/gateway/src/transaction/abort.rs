//! A block that is aborted on its server through no fault of the client.
//!
//! PostgreSQL answers `COMMIT` in a failed block with the tag `ROLLBACK` and no error, because the
//! client has seen its own statement fail. Here it may not have: the error went to whichever statement
//! came next, and drivers ignore some answers. So each attempt to commit must fail.

/// What the client was told.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Abort {
    /// The gateway has not aborted the block.
    #[default]
    None,
    Unreported,
    Reported,
    /// A rollback is under way, perhaps to a savepoint that does not exist.
    RollingBack,
}

impl Abort {
    /// Records that everything sent is answered, and whether the server's block is still failed.
    pub(crate) fn settle(&mut self, is_failed: bool) {
        if matches!(self, Self::Reported | Self::RollingBack) {
            *self = if is_failed { Self::Reported } else { Self::None };
        }
    }
}
