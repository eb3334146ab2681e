//! The limits of this crate.

use std::time::Duration;

/// Longest time for which a comparison holds a table's writes while the stream catches up.
pub const ALIGN_WAIT: Duration = Duration::from_secs(1);
/// Time after which a server frees that lock by itself, in case this host is lost.
pub const LOCK_HELD_MAX: Duration = Duration::from_secs(5);
/// Longest wait for the stream to catch up while applications write.
pub const CATCH_UP_WAIT: Duration = Duration::from_secs(60);
/// Interval of looks at a stream that catches up.
pub const CATCH_UP_LOOK: Duration = Duration::from_millis(5);
/// Time without a worker after which a stream counts as stopped. By default, PostgreSQL starts a
/// worker only every 5 s, and version 15 can take twice that.
pub const WORKER_WAIT: Duration = Duration::from_secs(15);
/// Groups into which a comparison hashes a table's rows. They fit the default `work_mem`.
pub const BUCKETS: u64 = 1 << 14;
/// Most rows of differing groups whose hashes one pass reads.
pub const SEARCHED_ROWS_MAX: u64 = 200_000;
/// Most rows that one repair moves while it holds a table's writes.
pub const REPAIR_ROWS: usize = 200;
/// Most passes of comparison and repair for one table.
pub const REPAIR_PASSES: usize = 10;
/// Most keys of one table that a result names.
pub const KEYS_SHOWN: usize = 20;
/// Most sequences in one statement, which locks them all.
pub const SEQUENCES_AT_ONCE: usize = 200;
/// Bytes at the end of PostgreSQL's log file in which to look for a failing table.
pub const LOG_TAIL_BYTES: u64 = 64 * 1024;
/// The oldest PostgreSQL of the other server: the first with generated columns and exact floats.
pub const OTHER_VERSION_MIN: u32 = 12;
/// Most differences of definitions, or objects that cannot be restored, that a message names.
pub const DIFFERENCES_SHOWN: usize = 30;
/// Longest refresh of a materialized view in a rehearsal. A missing name shows with the first row.
pub const REHEARSED_REFRESH_MAX: Duration = Duration::from_secs(10);
/// Interval of looks for schema changes that a stream does not carry.
pub const CATALOGS_EVERY: Duration = Duration::from_secs(10);
