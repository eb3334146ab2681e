//! Every bound of this crate, each with its reason.

use std::time::Duration;

/// Most copies of an item. More only slow down every request.
pub const COPIES_MAX: u8 = 5;
/// Concurrent values of a `keep-all` item. More mean that no application merges them.
pub const SIBLINGS_MAX: usize = 16;

/// Longest time for one operation on an item.
pub const REQUEST_WITHIN: Duration = Duration::from_secs(5);
/// Wait for the fewest necessary copies, after which a coordinator asks the other copies too.
pub const SPARE_AFTER: Duration = Duration::from_millis(20);
/// Pause before a coordinator asks a copy again that was not ready.
pub const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Longest random pause between two attempts to agree on a `conditional` item.
pub const CONTENTION_PAUSE_MAX: Duration = Duration::from_millis(40);
/// Locks that let one operation on a `conditional` item run at a time. Items share them by hash.
pub const ITEM_LOCKS: usize = 1024;
/// How long a copy waits for a layout that a request names. Consensus usually takes milliseconds.
pub const LAYOUT_WAIT: Duration = Duration::from_secs(1);
/// How far a node's clock may pull versions ahead of the other nodes' clocks.
pub const CLOCK_LEAD_MAX: Duration = Duration::from_secs(10);

/// Operations that share one disk flush.
pub const BATCH_OPERATIONS_MAX: usize = 256;
/// Bytes of items that wait for the disk. A copy rejects further writes, which become hints.
pub const WRITE_QUEUE_BYTES_MAX: usize = 32 << 20;
/// Free disk space below which a copy rejects new values, so that PostgreSQL keeps room. On small
/// disks the limit is a tenth of the size.
pub const DISK_FREE_MIN: u64 = 2 << 30;
/// Memory for the engine's cache.
pub const CACHE_BYTES: u64 = 32 << 20;
/// Memory for the engine's newest writes. Up to four full buffers may wait for the disk.
pub const WRITE_BUFFER_BYTES: u64 = 16 << 20;
/// The engine's journal, which a restart replays. The engine accepts no less.
pub const JOURNAL_BYTES_MAX: u64 = 64 << 20;
/// Reads of many items that use the disk at the same time.
pub const SCANS_MAX: usize = 8;

/// Items in one message.
pub const PAGE_ITEMS_MAX: usize = 1000;
/// Fewest items that a page asks for, because some may be deleted.
pub const PAGE_ITEMS_MIN: usize = 16;
/// Bytes of items after which a message is full.
pub const PAGE_BYTES_MAX: usize = 1 << 20;
/// Bytes that a copy reads for one list of hashes.
pub const LISTING_BYTES_MAX: usize = 8 << 20;
/// Partitions that a `Scan` reads at the same time while they are nearly empty.
pub const SCAN_WIDTH_MAX: usize = 8;
/// Longest message between nodes: a full page, and an item with all its siblings.
pub const MESSAGE_BYTES_MAX: usize = 32 << 20;
/// Bytes of requests to one node that await an answer. Further requests fail at once.
pub const PEER_BYTES_MAX: usize = 32 << 20;
/// Pause before a node that could not be reached is dialled again.
pub const DIAL_PAUSE: Duration = Duration::from_millis(100);
/// Pause between two checks whether a connected node still answers.
pub const PEER_LOOK: Duration = Duration::from_millis(250);

/// Bytes of hints for one node. Anti-entropy delivers the writes beyond it.
pub const HINT_BYTES_MAX: u64 = 256 << 20;
/// Age at which a hint is dropped.
pub const HINT_AGE_MAX: Duration = Duration::from_secs(3 * 3600);
/// Pause between two searches for old hints of a node that is away.
pub const HINT_EXPIRY_EVERY: Duration = Duration::from_secs(300);
/// Age at which a delete may be forgotten: far more than the longest request.
pub const DELETES_KEPT: Duration = Duration::from_secs(3600);
/// An item stays if its time to live ended longer ago than this, as in DynamoDB.
pub const EXPIRY_AGE_MAX: Duration = Duration::from_secs(5 * 365 * 24 * 3600);

/// Pause between two runs of a background task.
pub const UPKEEP_EVERY: Duration = Duration::from_secs(1);
/// Least pause between two searches for expired items and old deletes.
pub const SWEEP_EVERY: Duration = Duration::from_secs(5);
/// The search rests this many times as long as it worked.
pub const SWEEP_REST_FACTOR: u32 = 10;
/// Partitions that anti-entropy repairs at the same time.
pub const REPAIRS_MAX: usize = 4;
/// Pause between two new tokens of a disk that is written to. A disk restored to an earlier token
/// is recognized.
pub const TOKEN_EVERY: Duration = Duration::from_secs(60);

/// Bytes of requests that a node works on. Further requests wait.
pub const BODIES_BYTES_MAX: usize = 32 << 20;
/// The least that a request counts towards [`BODIES_BYTES_MAX`], so that 256 run at a time.
pub const REQUEST_WEIGHT: usize = 128 << 10;
/// The same for a `Query` or `Scan`, whose answer is a megabyte.
pub const PAGE_WEIGHT: usize = 2 << 20;
/// The same for a `BatchGetItem`.
pub const BATCH_WEIGHT: usize = 4 << 20;
/// Items of a `BatchGetItem` that are read at the same time.
pub const BATCH_GETS_AT_ONCE: usize = 20;
/// Bytes of items after which `BatchGetItem` returns the remaining keys, as in DynamoDB.
pub const BATCH_ANSWER_BYTES_MAX: usize = 16 << 20;
/// Longest time for a request to arrive, and for an idle connection to stay open.
pub const CLIENT_WAIT: Duration = Duration::from_secs(60);
/// Longest wait for consensus when a request names an unknown table or access key.
pub const REFRESH_WITHIN: Duration = Duration::from_secs(1);
