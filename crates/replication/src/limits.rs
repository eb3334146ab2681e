//! Every size and time of this crate.

use std::time::Duration;

/// Bytes read at once from a WAL stream; a WAL sender's messages are at most 128 KiB.
pub const WAL_CHUNK: usize = 128 * 1024;

/// Bytes read at once from a standby; feedback is small.
pub const FEEDBACK_CHUNK: usize = 8 * 1024;

/// Longest time for which a standby's positions are kept from its WAL sender, and so from
/// `pg_stat_replication`.
pub const FEEDBACK_BATCH: Duration = Duration::from_millis(20);

/// Time between two requests for the position of a standby that has replayed all WAL. Its answers
/// only show that it is alive.
pub const IDLE_ASK_EVERY: Duration = Duration::from_millis(750);

/// How much of a standby's command is read: the slot's name in it has at most 63 bytes.
pub const COMMAND_BYTES_MAX: usize = 256;

/// Longest message that the virtual standby reads as a whole; a WAL sender sends 128 KiB and a
/// header.
pub const MESSAGE_MAX: usize = 1024 * 1024;

/// How long a new connection may take to send its startup packet.
pub const STARTUP_WAIT: Duration = Duration::from_secs(10);

/// How long the local server may take to answer a login or a command of ours.
pub const LOGIN_WAIT: Duration = Duration::from_secs(10);

/// Pause before the virtual standby connects again; short, as commits wait meanwhile.
pub const RECONNECT_DELAY: Duration = Duration::from_millis(50);

/// First repetition of feedback after connecting: PostgreSQL ignores feedback until its WAL sender
/// has caught up, and does not say when that is.
pub const FEEDBACK_REPEAT_MIN: Duration = Duration::from_millis(2);

/// Slowest repetition of feedback; doubles up to this.
pub const FEEDBACK_REPEAT_MAX: Duration = Duration::from_secs(1);

/// Connections that a relay socket holds or bridges at once; one PostgreSQL opens one or two.
pub const RELAY_CONNECTIONS_MAX: usize = 64;

/// Connections that wait to be accepted on a relay socket, as the standard library has it.
pub const RELAY_BACKLOG: u32 = 128;

/// Bytes of a held connection that are kept until it is bridged; a startup packet at most.
pub const HELD_BYTES_MAX: usize = 16 * 1024;

/// A tunnel that ends sooner was most likely refused, and would be again.
pub const TUNNEL_QUICK_END: Duration = Duration::from_secs(1);
/// Pause before a tunnel that could not be opened, or ended quickly, is tried again.
pub const TUNNEL_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Pause after a failed accept, which is mostly a lack of file descriptors.
pub const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// How often a held response asks its gate again. A renewed lease wakes it at once.
pub const HOLD_POLL: Duration = Duration::from_millis(5);

/// How often commits are confirmed while no fresh read waits. This bounds their list.
pub const SNAPSHOT_EVERY: Duration = Duration::from_secs(1);
/// Snapshots in a row without a pause, if they do not show the awaited commit. Its backend mostly
/// needs only microseconds to wake up.
pub const SNAPSHOTS_AT_ONCE: u32 = 2;
/// The pause before each further snapshot grows by this much.
pub const SNAPSHOT_PAUSE: Duration = Duration::from_millis(1);
/// The longest such pause.
pub const SNAPSHOT_PAUSE_MAX: Duration = Duration::from_millis(50);
/// Most WAL that the virtual standby reads again, to find the commits that it has missed.
pub const RESCAN_BYTES_MAX: u64 = 1 << 30;

/// Bytes of the first read after a write to the WAL. Most writes are a page or two.
pub const EARLY_READ_FIRST: usize = 16 * 1024;
/// Reads after one write, before other tasks get the thread.
pub const EARLY_READS_MAX: usize = 4;
/// Most flushed WAL that the reader of early WAL sends to catch up. It skips more than that.
pub const EARLY_BEHIND_MAX: u64 = 128 * 1024;
/// Flushes in a row that a trial makes with the overlap, or without.
pub const SLICE_FLUSHES: u32 = 32;
/// The first of them are not timed: a new run of early WAL counts only once the stream has reached it.
pub const SLICE_SETTLES: u32 = 4;
/// Flushes of a trial.
pub const TRIAL_FLUSHES: u32 = 8 * SLICE_FLUSHES;
/// Fewest waits of each side from which a trial judges.
pub const TRIAL_WAITS_MIN: usize = 16;
/// Flushes for which its verdict holds, unless the load changes.
pub const VERDICT_FLUSHES: u32 = 16 * TRIAL_FLUSHES;
/// Most flushes by which early trials postpone the next regular one.
pub const POSTPONED_FLUSHES_MAX: u32 = VERDICT_FLUSHES;
/// Least duration of a sample of the load, so that a short burst is no change.
pub const LOAD_SAMPLE: Duration = Duration::from_secs(1);
/// Fewest flushes of such a sample, so that chance is none either.
pub const LOAD_SAMPLE_FLUSHES: u32 = 32;
/// Samples in a row that must differ from the last trial's load.
pub const LOAD_SAMPLES_CHANGED: u32 = 2;
/// The factor by which the flushes' size or rate must differ. The overlap itself can double the rate.
pub const LOAD_CHANGE: f64 = 3.0;
/// The overlap must shorten the wait to so many per cent, because it also takes processor time from
/// statements.
pub const OVERLAP_WAIT_PERCENT: u32 = 85;
/// How long WAL for a standby's PostgreSQL gathers while commits need only its tail.
pub const STREAM_PAUSE: Duration = Duration::from_millis(10);
/// No pause follows this much WAL: a longer batch would gain nothing.
pub const STREAM_BATCH_BYTES: usize = 64 * 1024;
/// How long streams do not pause after somebody has waited for replay.
pub const HURRY_FOR: Duration = Duration::from_secs(1);
/// The `wal_sender_timeout` of Quorate's own streams of WAL. The server's value is for users' clients.
pub const SENDER_TIMEOUT: &str = "10s";

/// Longest answer that is fetched for a walreceiver in advance: a history of 100,000 timelines.
pub const PREFETCH_BYTES_MAX: usize = 8 << 20;

/// Memory for recent changes of definitions: thousands of commits. A gateway that has missed more searches
/// its catalogs for them.
pub const JOURNAL_BYTES_MAX: usize = 128 * 1024;
