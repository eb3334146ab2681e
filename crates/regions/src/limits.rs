//! The limits of this crate.

use std::time::Duration;

/// Interval of heartbeats, of questions to peers, and of retries after a failure.
pub const TICK: Duration = Duration::from_secs(1);
/// Silence of a peer after which the region reports it. The stream goes on waiting.
pub const SILENCE_SHOWN: Duration = Duration::from_secs(5);
/// Silence of a peer after which the region tries whether a new connection reaches it.
pub const SILENCE_DOUBTED: Duration = Duration::from_millis(2500);
/// Longest wait until a peer's catalogs show a transaction that its stream has brought.
pub const VISIBLE_WAIT: Duration = Duration::from_secs(30);
/// Interval of feedback to a peer. Each feedback flushes the local WAL.
pub const FEEDBACK_EVERY: Duration = Duration::from_millis(500);
/// Silence of a stream after which it starts again. A large transaction is decoded first.
pub const SILENCE_MAX: Duration = Duration::from_secs(60);
/// Longest wait for the local clock to pass a received version.
pub const CLOCK_AHEAD_MAX: Duration = Duration::from_secs(10);

/// Bytes of a transaction that are kept in memory. A larger transaction goes through a file.
pub const SPOOL_MEMORY: usize = 1 << 20;
/// Most transactions that the applier sends in one round trip.
pub const BATCH_TRANSACTIONS: usize = 512;
/// Shortest interval between two batches that are not full. Each batch costs round trips.
pub const BATCH_EVERY: Duration = Duration::from_millis(10);
/// Time after which the applier pauses between two transactions, for feedback and for other sessions.
pub const APPLY_SLICE: Duration = Duration::from_millis(250);
/// Most transactions that skip the fast path after a conflict.
pub const STREAK_MAX: usize = 64;
/// Most rows that one round trip changes within a large transaction.
pub const PIECE_ROWS: usize = 1000;
/// Bytes after which the applier sends a batch of transactions, or a piece of one.
pub const PIECE_BYTES: usize = 1 << 20;
/// Rows of each portion of a piece that has met a conflict. Only portions with a conflict go key by key,
/// which costs several round trips for each row.
pub const PORTION_ROWS: usize = 32;
/// Fewest similar changes that are worth one statement with arrays.
pub const ARRAY_ROWS_MIN: usize = 8;
/// First wait for a row's lock. It is shorter than `deadlock_timeout`, so that the applier gives way
/// before PostgreSQL cancels an application. Each further attempt waits twice as long.
pub const LOCK_WAIT: Duration = Duration::from_millis(250);
/// Attempts to apply a transaction while applications hold its locks: about a minute.
pub const LOCK_ATTEMPTS: u32 = 8;
/// Longest wait for a table's lock at enrolment. Applications queue behind that lock.
pub const ENROL_LOCK_WAIT: Duration = Duration::from_secs(1);

/// Time after its command's last request at which a migration ends by itself.
pub const MIGRATION_LEASE: Duration = Duration::from_secs(15);
/// Interval of looks at a migration that is under way, and at a schema change that a stream waits for.
pub const MIGRATION_LOOK: Duration = Duration::from_millis(50);
/// Wait for a schema change after which a stream reports it.
pub const CHANGE_WAIT_SHOWN: Duration = Duration::from_secs(3);
/// Longest wait of a schema change for a table's lock. Applications queue behind it.
pub const CHANGE_LOCK_WAIT: Duration = Duration::from_secs(2);
/// Longest pause before a failed schema change runs again. It locks its table each time.
pub const CHANGE_RETRY_MAX: Duration = Duration::from_secs(60);

/// Distance of the horizon from the confirmed heartbeats. Transactions take their timestamps shortly
/// before they commit, so the two orders may differ.
pub const HORIZON_MARGIN: Duration = Duration::from_secs(1);
/// Time that tombstones stay behind the horizon, in case a clock goes back.
pub const TOMBSTONE_KEEP: Duration = Duration::from_secs(60);
/// Interval of the removal of tombstones.
pub const FORGET_EVERY: Duration = Duration::from_secs(10);
/// Most tombstones of a table that one transaction removes.
pub const FORGET_ROWS: usize = 10_000;
/// Most conflicts that one transaction removes for their age.
pub const EXPIRE_CONFLICTS: u32 = 10_000;
/// Most commit timestamps that one transaction saves.
pub const SAVE_COMMITS: i64 = 100_000;
/// Most saved commit timestamps in one row. PostgreSQL stores such a row without compression.
pub const SAVE_COMMITS_PER_ROW: i64 = 128;
/// Most keys in one chunk of a copy or a comparison.
pub const CHUNK_KEYS: usize = 5000;
/// Most rows that one chunk searches for recent changes, after a join has loaded the table.
pub const CHUNK_SEARCHED_ROWS: usize = 200_000;
/// Longest wait for a peer that reads a whole table without a key.
pub const TABLE_READ_WAIT: Duration = Duration::from_secs(3600);
/// Bytes after which a chunk ends.
pub const CHUNK_BYTES: usize = 4 << 20;
/// The same for the first chunk of a connection. Each further one may be twice as large, so that even
/// a connection that soon fails makes progress.
pub const FIRST_CHUNK_BYTES: usize = 256 << 10;
/// Most keys that one transaction repairs, places or judges. Appliers wait meanwhile.
pub const KEYS_AT_ONCE: usize = 100;
/// Pause between the end of a comparison and the next one.
pub const COMPARE_EVERY: Duration = Duration::from_secs(600);
/// Longest wait of a comparison until all regions have the changes from before its beginning.
pub const HORIZON_WAIT: Duration = Duration::from_secs(20);
/// Background work pauses this many times as long as it has worked.
pub const BACKGROUND_PAUSE: u32 = 19;
/// Longest such pause of a comparison. A chunk may have waited for a lock, and an operator may wait now.
pub const COMPARE_PAUSE_MAX: Duration = Duration::from_secs(20);
/// Greatest replication lag at which a joining region begins to take writes.
pub const JOIN_LAG_MAX: Duration = Duration::from_secs(15);
/// Longest wait of a joining region until the others read their new slots.
pub const JOIN_READERS_WAIT: Duration = Duration::from_secs(10);
/// Most conflicts that one request returns, and that the judge reads for one key.
pub const CONFLICTS_MAX: u32 = 1000;
/// Most parked rows that one request returns.
pub const PARKED_MAX: u32 = 1000;
/// Shortest pause between two comparisons of definitions, while some differ.
pub const DEFINITIONS_AGAIN: Duration = Duration::from_secs(5);
/// Longest wait for such a comparison before a migration begins. It only supplies warnings.
pub const DEFINITIONS_WAIT: Duration = Duration::from_secs(10);
/// Attempts to compare definitions. A concurrent change of any object can make one fail.
pub const DEFINITIONS_ATTEMPTS: u32 = 3;
/// Longest wait for a lock to align a sequence or to drop a failed index. Applications queue behind it.
pub const TIDY_LOCK_WAIT: Duration = Duration::from_millis(50);
/// Most objects of each region that a refusal or a comparison names as different.
pub const DIFFERENCES_SHOWN: usize = 50;
/// Random bytes of a password.
pub const PASSWORD_BYTES: usize = 24;
