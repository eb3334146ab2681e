//! The pool modes that a comparison can check.

use super::route::Route;

/// The setting `gateway.pool.mode`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum PoolMode {
    /// Clients share server connections.
    Transaction,
    /// Each client has a server connection of its own, and only process IDs may differ.
    Direct,
}

impl PoolMode {
    /// A direct client has no consistency levels, because it uses only the writer.
    pub(super) fn routes(self) -> &'static [Route] {
        match self {
            Self::Transaction => &Route::ALL,
            Self::Direct => &Route::ALL[..2],
        }
    }
}
