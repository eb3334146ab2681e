//! Every size and time of this crate.

use std::time::Duration;

/// Compression of WAL and backups. Higher levels save a few percent and cost many times the processor time.
pub const ZSTD_LEVEL: i32 = 1;

/// Content of one zstd frame in a backup's files. An interrupted restore continues at a frame.
pub const FRAME_BYTES: u64 = 16 << 20;

/// Most threads that compress a backup by default.
pub const PACKING_THREADS_MAX: usize = 8;

/// Most threads that decompress one. More would outrun the thread that writes the files.
pub const UNPACKING_THREADS_MAX: usize = 4;

/// Largest journal of a restore that is read: the marks of ten terabytes in small files.
pub const JOURNAL_BYTES_MAX: u64 = 96 << 20;

/// Bytes read or written at once.
pub const CHUNK: usize = 128 * 1024;

/// Largest JSON file and timeline history that is read: some ten thousand tablespaces or promotions.
pub const TEXT_MAX: u64 = 4 << 20;

/// Longest line of a backup manifest: a path of 1024 bytes, each written as six characters, and its figures.
pub const MANIFEST_LINE_MAX: u64 = 16 * 1024;

/// WAL that one call of [`Archiver::advance`](crate::Archiver::advance) stores, so that its caller can report
/// progress.
pub const ADVANCE_BYTES: u64 = 256 << 20;

/// Largest backlog of WAL that is still stored with the former keys after a change of keys.
pub const SEAL_BYTES_MAX: u64 = 64 << 20;

/// Bytes of the segments that are sent at once. A bucket's client holds each in memory.
pub const SENDING_BYTES_MAX: u64 = 64 << 20;

/// Fewest waiting segments that are sent at once: announcing that takes two requests.
pub const SENDING_SEGMENTS_MIN: u64 = 4;

/// WAL before the archive's own begin that a new archive gets, if the server still has it. The first backup
/// may begin at a checkpoint from before; PostgreSQL's default distance between checkpoints is 1 GB.
pub const FIRST_WAL_BYTES: u64 = 1 << 30;

/// How long the pieces of a segment stay after the whole segment is stored: a reader may have just listed
/// them.
pub const PIECES_STAY: Duration = Duration::from_secs(60);

/// Pieces after which the writer ends a segment: ten minutes of small writes by default. Each piece
/// costs a restore two requests, and a name in every listing.
pub const PIECES_MAX: usize = 600;

/// How old an unfinished upload must be before it is removed: its writer has ended.
pub const UPLOAD_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// Messages of PostgreSQL that wait for the archive: 32 KB each.
pub const MESSAGES_QUEUED: usize = 64;

/// How long PostgreSQL may be silent during a backup, which waits for a checkpoint before the first
/// byte.
pub const SERVER_SILENT_MAX: Duration = Duration::from_secs(60 * 60);

/// Damaged pages that a failed backup names. Heartbeats carry them.
pub const BAD_PAGES_MAX: usize = 3;

/// Slowest and fastest copy that PostgreSQL accepts, in kilobytes a second.
pub const RATE_KB: (u32, u32) = (32, 1024 * 1024);

/// By how much compression yields to the server's own processes.
pub const NICE: i32 = 10;

/// Segments that lie in `pg_wal` ahead of replay.
pub const AHEAD_SEGMENTS: u64 = 64;

/// Bytes of WAL ahead of replay, for large segments; never fewer than two segments.
pub const AHEAD_BYTES: u64 = 1 << 30;

/// WAL that is fetched into memory at once while Quorate looks for the end of a restore; at least one
/// segment.
pub const SCAN_BYTES: u64 = 64 << 20;

/// Segments before the end of a history in which Quorate looks for its last commit.
pub const LAST_COMMIT_SEGMENTS: u64 = 256;

/// Restore points that an error about a misspelt name lists.
pub const POINTS_NAMED: usize = 5;

/// Largest `archive.env` and largest file of keys.
pub const ENV_FILE_MAX: u64 = 64 * 1024;

/// WAL whose compressed objects wait in memory until the writer's other archive has them too.
pub const SHARED_WAL_BYTES: u64 = 128 << 20;

/// The number of those objects.
pub const SHARED_OBJECTS_MAX: usize = 64;

/// Segments that are copied from one archive to the other at once.
pub const COPIES_AT_ONCE: usize = 4;

/// Failed removals after which retention gives up for now, because the archive is probably away.
pub const FAILED_REMOVALS_MAX: usize = 16;

/// Files of which a restore says that it takes them from the other archive.
pub const FALLBACKS_NAMED: usize = 5;

/// Largest answer of a store other than an object: a page of Azure's listing has 5000 entries.
pub const ANSWER_BYTES_MAX: usize = 64 << 20;

/// Objects of WAL that a restore fetches from a bucket at once: a store answers in 20 to 100 ms.
pub const FETCHES_AT_ONCE: usize = 16;

/// Bytes of a backup's file that one request fetches. With fewer, the wait for the answer would count.
pub const RANGE_BYTES: u64 = 8 << 20;

/// Such ranges that are on their way, or wait in memory. Buckets limit the rate of each request.
pub const RANGES_AT_ONCE: usize = 10;

/// Parts of an upload that are on their way at once.
pub const PARTS_AT_ONCE: usize = 6;

/// Memory for those parts and the one that fills. Larger parts go fewer at once, down to one.
pub const PARTS_BYTES_MAX: usize = 160 << 20;

/// Bytes of a restored file after which the disk begins to write them, while the download goes on.
pub const WRITE_BACK_BYTES: u64 = 16 << 20;

/// Folders or records that a listing reads from a bucket at once.
pub const LISTS_AT_ONCE: usize = 16;

/// Complete folders of WAL that a periodic listing reads again, to notice a deleted segment. Each has
/// 4 GB of WAL.
pub const FOLDERS_RECHECKED: usize = 4;

/// How long a TCP connection to a store may take.
pub const CONNECT_MAX: Duration = Duration::from_secs(5);

/// How long a store may be silent before its answer, and within it.
pub const STORE_SILENT_MAX: Duration = Duration::from_secs(30);

/// Bytes of a request that may still wait in this host's buffers after the connection has taken them.
pub const SEND_BUFFER_BYTES: u64 = 8 << 20;

/// Bytes a second of the slowest line to a store. A request gets the time that those bytes take there.
pub const UPLOAD_RATE_MIN: u64 = 128 * 1024;

/// How often a failed request is repeated before its caller gets the error.
pub const REQUEST_RETRIES: usize = 4;

/// Shortest and longest pause before a repeated request.
pub const REQUEST_PAUSE: (Duration, Duration) =
    (Duration::from_millis(200), Duration::from_secs(1));

/// How long an unused connection stays open. S3 closes one after 20 s.
pub const CONNECTION_IDLE_MAX: Duration = Duration::from_secs(15);

/// Unused connections to one host that stay open.
pub const CONNECTIONS_IDLE: usize = FETCHES_AT_ONCE;

/// Threads that look up host names.
pub const RESOLVER_THREADS: usize = 4;

/// Characters of a store's error message that are kept.
pub const STORE_WORDS_MAX: usize = 400;

/// Bytes of the smallest part of an upload. A segment of 16 MB fits into one, even if it does not
/// compress.
pub const PART_BYTES: usize = 17 << 20;

/// Bytes of the largest part. All parts then stay below Google's and Cloudflare's 5 TB for one object.
pub const PART_BYTES_MAX: usize = 500 << 20;

/// Room in an upload's parts, in percent of the announced size: a database grows during its backup.
pub const UPLOAD_ROOM_PERCENT: u64 = 150;

/// Parts of one object, which S3 and Google allow.
pub const PARTS_MAX: usize = 10_000;

/// How long a request of a backup or restore may keep failing. Each success begins the time anew.
pub const OUTAGE_MAX: Duration = Duration::from_secs(15 * 60);

/// The same in the middle of any other large object.
pub const OUTAGE_BRIEF: Duration = Duration::from_secs(60);

/// Shortest and longest pause before such a request is repeated.
pub const OUTAGE_PAUSE: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(5));

/// Time between two reports that a transfer still waits.
pub const OUTAGE_REPORT_EVERY: Duration = Duration::from_secs(30);

/// The last lines of a failed program's output that an error contains.
pub const TOOL_LINES: usize = 5;
/// Cloudflare R2 and Google Cloud Storage allow one write of a name in a second.
pub const BUCKET_REWRITE_PAUSE: Duration = Duration::from_millis(1100);

/// A partial restore passes over a file of this size without reading it. A smaller one costs less than
/// another request.
pub const LARGE_FILE_BYTES: u64 = 1 << 20;

/// The largest index of a backup that a restore reads: about three million tables.
pub const INDEX_BYTES_MAX: u64 = 1 << 30;
