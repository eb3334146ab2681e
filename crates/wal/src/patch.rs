//! Plans a patch: what a diverged node must fetch, so that it can replay the writer's history.
//!
//! ```text
//!             bookmark          fork
//!   ─────────────●───────────────┬─── diverged WAL: fetch the pages that it names first
//!                └─ replay ──────┴─── the writer's WAL ───▶ end point: the server opens
//! ```
//!
//! The rules have the numbers of `docs/concepts/return.md`. A copy uses the same plan of files.

mod bookmarks;
mod files;
mod own_wal;
#[cfg(test)]
mod tests;

pub use bookmarks::{Bookmark, Bookmarks};
pub use files::{Basis, Entry, FilePlan, Listing, Span, is_left_out};
pub use own_wal::{Mentions, OwnWal};
use quorate_core::Lsn;

use crate::Effect;
pub use crate::page::PAGE_BYTES;

/// Why the node must take a slower way (rule 9). Its data is unchanged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Doubt {
    /// Rule 1 finds none.
    #[error("no checkpoint of this node is known to have ended before the fork")]
    NoBookmark,
    /// The local WAL cannot be read to its end.
    #[error("the local WAL is missing or damaged at {0}")]
    OwnGap(Lsn),
    /// Nor can the writer's.
    #[error("the writer's WAL is missing or damaged at {0}")]
    WritersGap(Lsn),
    /// A record changes files without naming their pages.
    #[error("the WAL record at {0} {1}")]
    Record(Lsn, &'static str),
    /// Any other reason, as a sentence.
    #[error("{0}")]
    Other(String),
}

/// The part of the WAL in which a record lies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Branch {
    /// Between the bookmark and the fork.
    Shared,
    /// After the fork, on the node.
    Diverged,
    /// After the fork, on the writer.
    New,
}

/// Checks that a patch can undo or replay a record's effect.
///
/// # Errors
/// [`Doubt::Record`].
pub fn check_effect(at: Lsn, effect: Effect, branch: Branch) -> Result<(), Doubt> {
    let what = match (effect, branch) {
        // Replay would copy fetched pages, which are ahead of it.
        (Effect::DatabaseCopy, _) => "copies a database's files",
        (Effect::Tablespace, Branch::Diverged | Branch::New) => "creates or drops a tablespace",
        (Effect::Database, Branch::Diverged) => "creates or drops a database",
        (Effect::Unknown, Branch::Shared | Branch::Diverged) => "belongs to an extension",
        _ => return Ok(()),
    };
    Err(Doubt::Record(at, what))
}

/// Whether a file in `pg_twophase` belongs to a transaction that began after a checkpoint.
pub fn is_prepared_after(name: &str, next_xid: u64) -> bool {
    match (name.len(), u64::from_str_radix(name, 16)) {
        (16, Ok(xid)) => xid >= next_xid,
        // Before version 17, the name has no epoch.
        (8, Ok(xid)) => (xid as u32).wrapping_sub(next_xid as u32).cast_signed() >= 0,
        _ => false,
    }
}
