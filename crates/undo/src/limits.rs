//! The limits of this crate, with their reasons.

use std::time::Duration;

/// Bytes of a file that go to a server at once.
pub(crate) const CHUNK_BYTES: u64 = 1 << 16;
/// Most attempts of an undo. Each one after the first skips more rows for their foreign keys.
pub(crate) const ATTEMPTS_MAX: usize = 20;
/// Most rows that an undo skips for their foreign keys, because the command keeps their numbers.
pub(crate) const BLOCKED_MAX: usize = 100_000;
/// Most passes over the rows whose unique values others still hold. One row may free the value of the next.
pub(crate) const UNIQUE_PASSES_MAX: u32 = 10;
/// Changes and conflicts of each table that a report shows.
pub(crate) const SAMPLE_ROWS: usize = 3;
/// Characters of one such line.
pub(crate) const SAMPLE_CHARACTERS: usize = 160;
/// A transaction with fewer rows is listed only for a named table.
pub(crate) const LARGE_ROWS: u64 = 10;
/// Tables that one line of the list names. JSON has all.
pub(crate) const TABLES_SHOWN_MAX: usize = 4;
/// How long an undo waits for a lock. It holds the locks of other rows meanwhile, so it gives up early.
pub(crate) const LOCK_WAIT: Duration = Duration::from_millis(500);
/// The pause after that, in which the application gets those rows.
pub(crate) const LOCK_PAUSE: Duration = Duration::from_secs(2);
/// Attempts that may end at a lock.
pub(crate) const LOCKED_ATTEMPTS_MAX: u32 = 10;
