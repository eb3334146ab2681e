//! Named limits of the agent.

use std::time::Duration;

// The pace of a node, which the simulator keeps too.
pub use quorate_core::limits::{
    ATTEND_EVERY, COORDINATE_EVERY, CYCLE, DISK_HEALTHY, DISK_STUCK_AFTER, FEEDBACK_SILENCE,
    HEARTBEAT_EVERY, JOB_RETRY, MARKER_RETRY, PROBE_EVERY, REJOIN_WAIT, YIELD,
};

/// How often a new writer checks whether the former one's lease has ended. Clients wait meanwhile.
pub const LEASE_LOOK: Duration = Duration::from_millis(20);

/// Time without activity after which a cluster is idle. The short timeouts of decisions end sooner.
pub const IDLE_AFTER: Duration = Duration::from_secs(5);
/// A silence, an age of a report or a disk write of this length ends the idle time.
pub const IDLE_DELAY_MAX: Duration = Duration::from_millis(400);
/// With a lower `suspect_after_ms`, a cluster is never idle: a silence would be noticed too late.
pub const IDLE_SUSPECT_MIN: Duration = Duration::from_millis(750);
/// Time between two decisions in an idle cluster. It must stay well below `OBSERVER_GAP`.
pub const IDLE_DECIDE_EVERY: Duration = Duration::from_millis(500);

/// How long periodic work leaves to the probe of the same tick.
pub const PROBE_GRACE: Duration = Duration::from_millis(20);

/// Time between two checks that a running server still has its data directory.
pub const DATA_LOOK: Duration = Duration::from_secs(1);
/// Time between two checks of a disk that is low on space, or takes a copy. One statement can write
/// hundreds of megabytes a second.
pub const DISK_LOOK_FAST: Duration = Duration::from_millis(100);
/// How long a copy that lacks space waits for the proof that lets it delete the old data, before it
/// reports that it waits. It measures the space again no sooner.
pub const COPY_PROOF_WAIT: Duration = Duration::from_secs(3);
/// A waiting copy pauses this many times as long as it took to list the writer's files.
pub const COPY_MEASURE_PAUSES: u32 = 10;
/// How long a copy that has run out of space needs more than it had. The database may shrink meanwhile.
pub const COPY_NEED_LASTS: Duration = Duration::from_secs(600);
/// Pause after an upgrade's copy has lacked space. Each attempt costs its source a checkpoint.
pub const SPARE_COPY_RETRY: Duration = Duration::from_secs(10);
/// How long `quorate rebuild` waits for the size of the copy, before it begins without.
pub const REBUILD_MEASURE_WAIT: Duration = Duration::from_secs(10);
/// Least time between two reports of a copy or a patch. Each costs a cycle of the loop.
pub const TRANSFER_REPORT_EVERY: Duration = Duration::from_millis(250);
/// How long a list of backups waits for the writer to make the folder of a new archive.
pub const ARCHIVE_BEGIN_WAIT: Duration = Duration::from_secs(15);

/// How long a job waits for a probe of the server. An overloaded one needs many seconds.
pub const PROBE_WAIT: Duration = Duration::from_secs(30);
/// Time between two looks at the processes of a server whose answer is overdue.
pub const SILENCE_LOOK: Duration = Duration::from_millis(200);
/// How long a slow answer of the server counts against its node.
pub const SLOW_ANSWER_KEPT: Duration = Duration::from_secs(10);
/// Time between two measurements of the node's symptoms.
pub const SYMPTOMS_EVERY: Duration = Duration::from_millis(250);
/// Shorter round trips and flushes are left out of a report: they are mostly noise.
pub const SLOWNESS_REPORTED_MIN: Duration = Duration::from_millis(2);
/// How long every write must fail before the disk counts as failed: three probes.
pub const DISK_FAILED_AFTER: Duration = Duration::from_millis(500);
/// How long every write must be slow before the disk counts as slow. A checkpoint delays only some.
pub const DISK_SLOW_AFTER: Duration = Duration::from_secs(5);
/// Time over which the loss of packets is measured.
pub const LOSS_WINDOW: Duration = Duration::from_secs(20);
/// Least per cent of lost packets that is reported.
pub const LOSS_PERCENT_MIN: u64 = 5;
/// Least number of separate losses within the window.
pub const LOSS_EPISODES_MIN: usize = 5;
/// Time between two readings of how long threads have waited for a processor.
pub const PROCESSOR_LOOK: Duration = Duration::from_millis(500);
/// How long a long wait counts. Connections and leases need some seconds to recover from it.
pub const PROCESSOR_WINDOW: Duration = Duration::from_secs(5);
/// Average wait from which a host counts as overloaded. On a host that is merely busy, it is a few
/// milliseconds.
pub const PROCESSOR_WAIT_LONG: Duration = Duration::from_millis(40);
/// How long a standby without a WAL stream may keep the probe waiting for a lock. Its own WAL may
/// still release it.
pub const LOCKED_STANDBY_WAIT: Duration = Duration::from_secs(1);
/// How long a start waits for connections that it opens in advance.
pub const WARM_WAIT: Duration = Duration::from_secs(1);
/// How long a term waits for each statement about `quorate.term`, before it goes on without.
pub const OWN_ROW_WAIT: Duration = Duration::from_secs(2);
/// How long ending a walreceiver may take.
pub const FREEZE_WAIT: Duration = Duration::from_secs(3);
/// Pause between checks whether replay has finished.
pub const POSITION_POLL: Duration = Duration::from_millis(5);
/// How long a promotion may stand still, its replay included.
pub const PROMOTE_WAIT: Duration = Duration::from_secs(60);
/// How long a start may show no progress. After a crash, PostgreSQL first flushes each of its files.
pub const START_WAIT: Duration = Duration::from_secs(3600);
/// How long a starting server may wait for WAL before it counts as unable to start without: a
/// server that has enough accepts connections at once.
pub const START_ASKS: Duration = Duration::from_secs(3);
/// Pause before consensus is asked for the present state again. Each request itself waits for an
/// answer.
pub const CONFIRM_RETRY: Duration = Duration::from_millis(200);
/// How long a standby's request to follow waits for a writer that is being promoted.
pub const HELLO_WAIT: Duration = Duration::from_secs(3);
/// Largest first message on a WAL tunnel: a history of a few thousand timelines.
pub const HELLO_BYTES_MAX: usize = 1024 * 1024;
/// How long a switchover waits until its target has everything, while clients are held.
pub const DRAIN_WAIT: Duration = Duration::from_secs(2);
/// How long the checkpoint before a switchover may write nothing, as while it flushes its files.
pub const CHECKPOINT_WAIT: Duration = Duration::from_secs(120);
/// How long a switchover waits for backlogs that do not shrink.
pub const CATCH_UP_WAIT: Duration = Duration::from_secs(20);
/// Least time between two events about pacing, because a cluster keeps only some hundred events.
pub const PACING_EVENT_EVERY: Duration = Duration::from_secs(3600);
/// Messages from jobs that may wait for the loop.
pub const MESSAGES_MAX: usize = 64;
/// Pause between two attempts to admit a member to consensus.
pub const MEMBERSHIP_RETRY: Duration = Duration::from_secs(2);
/// How long a switchover lets running transactions continue while it holds new ones.
pub const CALM_WAIT: Duration = Duration::from_secs(1);
/// Pause between two checks for running transactions.
pub const CALM_POLL: Duration = Duration::from_millis(4);
/// Checks in a row that must find no running transaction.
pub const CALM_LOOKS: u32 = 3;
/// How long a switchover waits, with clients held, for running statements to end.
pub const QUIET_WAIT: Duration = Duration::from_millis(250);
/// How long a writer waits for its own WAL position when a standby connects (R31). It then admits the
/// standby unchecked, because commits may wait for it.
pub const AHEAD_PROBE_WAIT: Duration = Duration::from_millis(500);
/// Bytes of diverged WAL that are saved before a rewind or a clone.
pub const KEPT_TAIL_BYTES_MAX: u64 = 1 << 30;
/// How many such copies of diverged WAL a node keeps.
pub const KEPT_TAILS_MAX: usize = 3;
/// Least time between two restarts of a server that asks for a timeline which its writer never had.
pub const ASTRAY_RETRY: Duration = Duration::from_secs(5);
/// How often the progress of WAL archiving is checked. The check reads a directory that can have
/// thousands of entries while archiving fails.
pub const ARCHIVE_EVERY: Duration = Duration::from_secs(10);
/// How long dropping a slot may take, the end of its reader included.
pub const SLOT_END_WAIT: Duration = Duration::from_secs(10);
/// Pause between checks whether this standby has caught up with one that wants to follow it.
pub const CASCADE_LOOK: Duration = Duration::from_millis(50);
/// How long a standby may be silent before its own standbys follow the writer instead.
pub const UPSTREAM_SILENT: Duration = Duration::from_secs(1);
/// Pause between checks whether a standby that could stream has no walreceiver. It doubles while
/// there is none.
pub const KNOCK_EVERY: Duration = Duration::from_millis(50);
/// The longest such pause.
pub const KNOCK_PAUSE_MAX: Duration = Duration::from_secs(1);
/// How often the leader of consensus looks for problems.
pub const ALERT_EVERY: Duration = Duration::from_millis(250);
/// How often a node reads which parameters `ALTER SYSTEM` has set on its server.
pub const ALTERED_EVERY: Duration = Duration::from_secs(5);
/// How many such parameters a node reports.
pub const ALTERED_MAX: usize = 32;
/// How much of the file with these parameters is read.
pub const ALTERED_BYTES_MAX: u64 = 1024 * 1024;
/// How often a node checks that its host suits the databases.
pub const FITNESS_EVERY: Duration = Duration::from_secs(10);
/// How soon it repeats a check that is incomplete.
pub const FITNESS_RETRY: Duration = Duration::from_secs(1);
/// How many databases it opens each time, beside new ones.
pub const FITNESS_DATABASES: usize = 4;
/// How long the answer to a join waits for such a check.
pub const FITNESS_JOIN_WAIT: Duration = Duration::from_secs(3);
/// How many defects of its host a node reports.
pub const DEFECTS_MAX: usize = 16;
/// How many collations in use it reports with their versions.
pub const COLLATIONS_MAX: usize = 16;
/// How many databases it names that it cannot check.
pub const UNCHECKED_MAX: usize = 4;
/// How often the writer's node checks whether a validation query is due.
pub const VALIDATE_EVERY: Duration = Duration::from_millis(250);
/// Pause before the result of a validation query is proposed again.
pub const VALIDATE_RETRY: Duration = Duration::from_secs(1);
/// Pause between checks whether a running validation query must end, as this node stops being the
/// writer.
pub const VALIDATE_STOP_POLL: Duration = Duration::from_millis(20);

/// How often a writer checks that role `quorate` has the rights it needs in the database.
pub const ACCESS_EVERY: Duration = Duration::from_secs(10);

/// How often it is looked whether this node has WAL to archive, while it has none.
pub const ARCHIVE_LOOK: Duration = Duration::from_millis(250);
/// How long somebody waits at the most who wants all WAL to be archived now.
pub const ARCHIVE_FLUSH_WAIT: Duration = Duration::from_secs(15);
/// How long a flush waits for the other archive, once one has all WAL.
pub const ARCHIVE_FLUSH_OTHER_WAIT: Duration = Duration::from_secs(2);
/// How often two archives are compared although nothing seems to have changed.
pub const MIRROR_EVERY: Duration = Duration::from_secs(3600);
/// The first pause while one of them lacks something. It doubles up to [`MIRROR_EVERY`].
pub const MIRROR_RETRY: Duration = Duration::from_secs(10);
/// Pause between looks whether it is.
pub const ARCHIVE_FLUSH_LOOK: Duration = Duration::from_millis(20);
/// How long a writer that stops waits for the archive to get its last commits.
pub const ARCHIVE_STOP_WAIT: Duration = Duration::from_secs(2);
/// How long an operator waits at the most for what lies in the archive: a large one on a slow file system takes
/// a minute.
pub const ARCHIVE_ANSWER_WAIT: Duration = Duration::from_secs(120);
/// How many operators' requests may read the archive at once. Each has a thread until the archive answers.
pub const ARCHIVE_ASKS_MAX: usize = 8;
/// Pause after an attempt to reach the archive that failed.
pub const ARCHIVE_RETRY: Duration = Duration::from_secs(5);
/// How often the writer looks for WAL of another cluster in its folder. A look is one request.
pub const FOLDER_LOOK: Duration = Duration::from_secs(5);
/// Pause between looks at `head.json`, while a writer waits whether its predecessor is alive.
pub const FOLDER_WAIT_LOOK: Duration = Duration::from_secs(1);
/// How long new keys wait for the started WAL segment to be completed with the former keys.
pub const ARCHIVE_SEAL_WAIT: Duration = Duration::from_secs(10);
/// How long archiving waits for PostgreSQL to end a segment that has too many pieces.
pub const SEGMENT_END_WAIT: Duration = Duration::from_secs(1);
/// Largest list of damaged pages that is read.
pub const DAMAGE_FILE_MAX: u64 = 1024 * 1024;
/// How long a backup waits for the writer to begin archiving, which may wait for an overdue head.
pub const BACKUP_FOLDER_WAIT: Duration = Duration::from_secs(60);
/// How often a node looks whether it has to take a backup, or to remove old ones.
pub const BACKUP_LOOK: Duration = Duration::from_secs(10);
/// Silence after which a node that took a backup counts as lost: another one may take the next.
pub const COPIER_SILENT: Duration = Duration::from_secs(30);
/// Pause after a scheduled backup that failed: each attempt reads the whole database.
pub const BACKUP_RETRY: Duration = Duration::from_secs(600);
/// How long a backup waits until the standby that it copies has replayed the writer's checkpoint. It begins
/// at an older one otherwise, so that a restore replays more.
pub const BACKUP_CHECKPOINT_WAIT: Duration = Duration::from_secs(60);
/// How long a backup whose files are stored waits for its WAL while the archive gets none.
pub const BACKUP_WAL_WAIT: Duration = Duration::from_secs(3600);
/// Pause between looks whether that is there.
pub const BACKUP_WAL_LOOK: Duration = Duration::from_millis(200);
/// How often backups and WAL that nobody needs any more are removed, beside after each backup.
pub const EXPIRE_EVERY: Duration = Duration::from_secs(24 * 60 * 60);
/// How often the writer reads the archive's listing, beside after each backup and removal.
pub const COVERAGE_EVERY: Duration = Duration::from_secs(300);
/// How often it looks whether that is due.
pub const COVERAGE_LOOK: Duration = Duration::from_millis(500);
/// How long the first backup waits to appear in the writer's summary of the archive.
pub const COVERAGE_WAIT: Duration = Duration::from_secs(10);
/// How long the writer waits for standbys when it changes Quorate's own row.
pub const CANARY_WAIT: Duration = Duration::from_secs(15);
/// How long a restore drill waits for that row in the archive, beyond `archive.every_ms`. NFS may
/// show a directory as it was a minute ago.
pub const CANARY_ARCHIVED_WAIT: Duration = Duration::from_secs(120);
/// Pause between looks whether it is there.
pub const CANARY_LOOK: Duration = Duration::from_millis(100);
/// Pause between two removals of an aborted restore's files, until the restore has ended.
pub const RESTORE_ABORT_LOOK: Duration = Duration::from_millis(500);

/// Pause between two checks of the slots of other regions.
pub const REGION_LOOK: Duration = Duration::from_millis(500);
/// Pause before the writer's work begins, or begins again.
pub const WRITER_WORK_PAUSE: Duration = Duration::from_millis(100);
/// Longest pause between two looks at the records. A change of the state or the gate causes one at once.
pub const RECORDS_LOOK: Duration = Duration::from_secs(1);

/// Time between two ticks of the disk's mark. A copy that lacks less may pass as the node.
pub const DISK_TICK_EVERY: Duration = Duration::from_millis(500);

/// Time between two checks of how many transaction IDs are left.
pub const WRAPAROUND_EVERY: Duration = Duration::from_secs(5);

/// Pause before a standby asks for early WAL again.
pub const TAIL_LINK_RETRY: Duration = Duration::from_millis(200);
/// Pause after a standby could not open its tail, or the writer could not read early WAL.
pub const OVERLAP_FAILED_RETRY: Duration = Duration::from_secs(10);

/// Pause before a failed query for the end of the WAL is repeated. Answers wait meanwhile.
pub const WAL_END_RETRY: Duration = Duration::from_millis(100);

/// Time between the writer's checks of `log_min_messages`. Clients of a role with too high a value
/// wait for the next check, so this is below the default of `hold_ms`.
pub const LOG_LEVELS_EVERY: Duration = Duration::from_secs(5);

/// Longest time to list the tables of one database for a backup's index.
pub const INDEX_DATABASE_WAIT: Duration = Duration::from_secs(30);
