//! Reads the facts about the local server that decisions need, in one round trip.

use std::sync::PoisonError;

use quorate_core::status::{OpenTransaction, Replay};
use quorate_core::{Lsn, TimelineId};
use tokio_postgres::SimpleQueryRow;

use super::{Admin, field, is_true, need};
use crate::base::Error;
use crate::wal::timelines;

/// The state of the server.
#[derive(Debug, Clone, PartialEq)]
pub struct Probe {
    /// Its version, such as `15.18`. The installed programs may have another by now.
    pub version: String,
    /// It is a standby.
    pub in_recovery: bool,
    /// On a standby: the end of the WAL received since the last start; unknown before that.
    pub received: Option<Lsn>,
    /// On a standby: the end of the replayed WAL. On a writer: where recovery ended.
    pub replayed: Option<Lsn>,
    /// On a writer: the end of the WAL on disk.
    pub flushed: Option<Lsn>,
    /// On a writer: the end of the WAL in memory.
    pub inserted: Option<Lsn>,
    /// On a writer its timeline. On a standby that of the stream, or else that of the control file
    /// when the server started. Only `Admin::standby_position` is exact.
    pub timeline: Option<TimelineId>,
    /// The process that streams from the upstream.
    pub walreceiver: Option<WalReceiver>,
    /// On a standby: the wait event of the startup process.
    pub startup_wait: Option<String>,
    /// On a standby: what replay waits for.
    pub replay: Replay,
    /// On a writer: the oldest transaction that is writing. Transactions that wait for their
    /// client, a lock or standbys do not count.
    pub writing: Option<OpenTransaction>,
    /// Identifies the database system.
    pub system_id: u64,
    /// Bytes of one WAL segment.
    pub segment_bytes: u64,
    /// Seconds since 1970 at which the postmaster started.
    pub started_at: f64,
    /// Parameters whose new value needs a restart.
    pub pending_restart: Vec<String>,
    /// Settings that break rule R16; empty when there are none.
    pub unsafe_settings: Vec<String>,
    /// The first transaction id that a new snapshot does not include.
    pub snapshot_end: u64,
    /// The first transaction id that is not assigned yet.
    pub next_id: u64,
}

/// Values from the control file, read after the server's start.
#[derive(Debug, Clone)]
pub(super) struct Identity {
    version: String,
    started_at: f64,
    system_id: u64,
    segment_bytes: u64,
    timeline: TimelineId,
}

/// The parameters that waited for a restart after one load of the configuration.
#[derive(Debug, Clone, Default)]
pub(super) struct PendingRestart {
    loaded_at: String,
    names: Vec<String>,
}

/// The process that streams from the upstream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WalReceiver {
    /// Its process id.
    pub pid: i32,
    /// `streaming`, `waiting`, …; `None` until it has a connection.
    pub status: Option<String>,
}

impl Probe {
    /// Whether a standby has replayed all its local WAL. The replayed position is then the end of
    /// the last complete record.
    pub fn is_exhausted(&self) -> bool {
        let wait = self.startup_wait.as_deref();
        matches!(wait, Some("RecoveryWalStream" | "RecoveryRetrieveRetryInterval"))
    }

    /// Whether a standby's replay is paused.
    pub fn is_paused(&self) -> bool {
        self.startup_wait.as_deref() == Some("RecoveryPause")
    }

    /// Whether queries see everything in this server's WAL.
    pub fn has_replayed_all(&self) -> bool {
        // The received position is unknown until a stream has sent something.
        let caught_up = self.received.is_some() && self.replayed >= self.received;
        !self.in_recovery || self.is_exhausted() || caught_up
    }
}

/// The query. PostgreSQL evaluates functions after it has read the rows beside them, so
/// `wait_event` is older than the positions. The query therefore never claims complete replay for a
/// position that was read earlier. The `CASE` expressions are safe because recovery ends only once.
///
/// The query does not read the control file, which is locked while PostgreSQL writes it. On a slow
/// disk this takes long, and a healthy server would seem to hang. [`Admin::identity`] reads the
/// file once for each start.
///
/// Version 19 also shows a walreceiver that has no connection yet. The join leaves that out, as older
/// versions do, because such a walreceiver cannot change the standby's position.
///
/// It names no table or view, so it needs a lock only after PostgreSQL has emptied its caches.
const SQL: &str = "\
SELECT pg_is_in_recovery(), pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn(),
  CASE WHEN pg_is_in_recovery() THEN NULL ELSE pg_current_wal_flush_lsn() END,
  CASE WHEN pg_is_in_recovery() THEN NULL ELSE pg_current_wal_insert_lsn() END,
  CASE WHEN pg_is_in_recovery() THEN NULL ELSE pg_walfile_name(pg_current_wal_insert_lsn()) END,
  w.received_tli, coalesce(w.pid, a.receiver), w.status, a.startup_wait,
  extract(epoch FROM pg_postmaster_start_time()),
  pg_conf_load_time(),
  concat_ws(',',
    CASE WHEN current_setting('fsync') <> 'on' THEN 'fsync' END,
    CASE WHEN current_setting('full_page_writes') <> 'on' THEN 'full_page_writes' END,
    CASE WHEN current_setting('data_checksums') <> 'on'
      AND current_setting('wal_log_hints') <> 'on' THEN 'wal_log_hints' END,
    CASE WHEN current_setting('restart_after_crash') <> 'off' THEN 'restart_after_crash' END,
    CASE WHEN current_setting('recovery_target_timeline') <> 'latest' AND pg_is_in_recovery()
      THEN 'recovery_target_timeline' END,
    CASE WHEN current_setting('listen_addresses') <> '' THEN 'listen_addresses' END,
    CASE WHEN current_setting('synchronous_standby_names') <> 'ANY 1 (quorate)'
      THEN 'synchronous_standby_names' END),
  a.startup_wait_type, a.oldest_pid,
  (extract(epoch FROM clock_timestamp() - a.oldest_start) * 1000)::bigint,
  pg_snapshot_xmax(now.snapshot), age(xid(pg_snapshot_xmax(now.snapshot))),
  a.writer, (extract(epoch FROM clock_timestamp() - a.writes_since) * 1000)::bigint
FROM (SELECT max(wait_event) FILTER (WHERE backend_type = 'startup') AS startup_wait,
        max(wait_event_type) FILTER (WHERE backend_type = 'startup') AS startup_wait_type,
        max(pid) FILTER (WHERE backend_type = 'walreceiver') AS receiver,
        min(xact_start) FILTER (WHERE backend_xmin IS NOT NULL AND pid <> pg_backend_pid())
          AS oldest_start,
        (array_agg(pid ORDER BY xact_start)
          FILTER (WHERE backend_xmin IS NOT NULL AND pid <> pg_backend_pid()))[1] AS oldest_pid,
        min(xact_start) FILTER (WHERE writes) AS writes_since,
        (array_agg(pid ORDER BY xact_start) FILTER (WHERE writes))[1] AS writer
      FROM (SELECT *, backend_xid IS NOT NULL
              AND (state = 'active' OR state_change > clock_timestamp() - interval '1 s')
              AND concat(wait_event_type) <> 'Lock' AND concat(wait_event) <> 'SyncRep' AS writes
            FROM pg_stat_get_activity(NULL)) AS activity OFFSET 0) AS a
  LEFT JOIN pg_stat_get_wal_receiver() AS w
    ON w.status IS DISTINCT FROM 'connecting' OR w.sender_host IS NOT NULL,
  (SELECT pg_current_snapshot() AS snapshot OFFSET 0) AS now";

/// This formats every parameter, which costs more than the whole probe.
/// A server that has promoted itself at its start has other values of two settings, which only
/// recovery uses.
const PENDING_RESTART: &str = "\
SELECT pg_conf_load_time(), string_agg(name, ',') FROM pg_show_all_settings()
WHERE pending_restart AND (source <> 'command line' OR name NOT IN ('hot_standby', 'recovery_target_timeline'))";

/// Finds the session that holds the lock for which replay waits, the oldest first. Replay takes
/// only exclusive locks, so every other lock on the same object blocks it. `pg_blocking_pids` does
/// not work for the startup process. Reading `pg_locks` delays all sessions that lock, so this runs
/// only when replay waits.
const HOLDER: &str = "\
WITH locks AS MATERIALIZED (SELECT *, (locktype, database, relation, classid, objid, objsubid)::text
    AS thing FROM pg_locks)
SELECT a.pid, (extract(epoch FROM clock_timestamp() - a.xact_start) * 1000)::bigint
FROM pg_stat_get_activity(NULL) AS startup
  JOIN locks AS wanted ON wanted.pid = startup.pid AND NOT wanted.granted
  JOIN locks AS held ON held.thing = wanted.thing AND held.granted
  JOIN pg_stat_get_activity(NULL) AS a ON a.pid = held.pid AND a.pid <> startup.pid
WHERE startup.backend_type = 'startup' AND a.xact_start IS NOT NULL ORDER BY a.xact_start LIMIT 1";

impl Admin {
    /// Returns the values from the control file, which is read once for each start of the server.
    async fn identity(&self, started_at: f64) -> Result<Identity, Error> {
        let known = self.identity.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some(known) = known.filter(|known| known.started_at == started_at) {
            return Ok(known);
        }
        let sql = "SELECT s.system_identifier, \
             greatest(c.timeline_id, r.min_recovery_end_timeline), \
             (SELECT rolname FROM pg_roles WHERE rolsuper AND rolcanlogin ORDER BY oid LIMIT 1), \
             split_part(current_setting('server_version'), ' ', 1), \
             pg_size_bytes(current_setting('wal_segment_size')) \
             FROM pg_control_system() AS s, \
             pg_control_checkpoint() AS c, pg_control_recovery() AS r";
        let row = self.vitals.row("read its control file", sql).await?;
        let system_id = need(&row, 0, "the system identifier")?;
        let timeline = TimelineId(need(&row, 1, "a timeline")?);
        if let Some(name) = row.get(2) {
            self.superuser.set_name(name);
        }
        let version = need(&row, 3, "its version")?;
        let segment_bytes = need(&row, 4, "the WAL segment size")?;
        let identity = Identity { version, started_at, system_id, segment_bytes, timeline };
        *self.identity.lock().unwrap_or_else(PoisonError::into_inner) = Some(identity.clone());
        Ok(identity)
    }

    /// Reads these parameters once for each load of the configuration.
    async fn pending_restart(&self, loaded_at: Option<&str>) -> Result<Vec<String>, Error> {
        let known = self.pending_restart.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if Some(known.loaded_at.as_str()) == loaded_at {
            return Ok(known.names);
        }
        let row = self.vitals.row("list settings that need a restart", PENDING_RESTART).await?;
        let found = PendingRestart { loaded_at: need(&row, 0, "a time")?, names: names(&row, 1) };
        self.pending_restart.lock().unwrap_or_else(PoisonError::into_inner).clone_from(&found);
        Ok(found.names)
    }

    /// Reads the state, with a second query after a reload, or if replay waits for a lock.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`], [`Error::Unreadable`].
    pub async fn probe(&self) -> Result<Probe, Error> {
        let row = self.vitals.prepared_row("report its state", "quorate_probe", SQL).await?;
        let holder = match row.get(13) {
            Some("Lock") => self.holder().await.unwrap_or_default(),
            Some(_) | None => None,
        };
        let started_at = need(&row, 10, "the start time")?;
        let identity = self.identity(started_at).await?;
        let pending_restart = self.pending_restart(row.get(11)).await?;
        let lsn = |column| field::<Lsn>(&row, column, "a WAL position");
        let timeline = match row.get(5) {
            Some(file) => timelines::of_file_name(file),
            None => field(&row, 6, "a timeline")?.map(TimelineId).or(Some(identity.timeline)),
        };
        let receiver: Option<i32> = field(&row, 7, "a process ID")?;
        let walreceiver =
            receiver.map(|pid| WalReceiver { pid, status: row.get(8).map(str::to_owned) });
        let snapshot_end = need(&row, 16, "a transaction ID")?;
        // The age of an id is the number of ids assigned since. So this needs no new id.
        let assigned_since: u64 = need(&row, 17, "an age")?;
        Ok(Probe {
            in_recovery: is_true(&row, 0),
            received: lsn(1)?,
            replayed: lsn(2)?,
            flushed: lsn(3)?,
            inserted: lsn(4)?,
            timeline,
            walreceiver,
            startup_wait: row.get(9).map(str::to_owned),
            replay: Replay {
                wait: row.get(13).zip(row.get(9)).map(|(kind, event)| format!("{kind}:{event}")),
                oldest_pid: field(&row, 14, "a process ID")?,
                oldest_ms: age(&row, 15)?,
                holder,
            },
            writing: transaction(&row, 18)?,
            version: identity.version,
            system_id: identity.system_id,
            segment_bytes: identity.segment_bytes,
            started_at,
            pending_restart,
            unsafe_settings: names(&row, 12),
            snapshot_end,
            next_id: snapshot_end + assigned_since,
        })
    }

    /// Whether the probe has lost its connection, and waits for the next.
    pub fn is_probe_logging_in(&self) -> bool {
        self.vitals.is_logging_in()
    }

    async fn holder(&self) -> Result<Option<OpenTransaction>, Error> {
        let rows = self.vitals.ask("report which session delays replay", HOLDER).await?.rows;
        rows.first().map_or(Ok(None), |row| transaction(row, 0))
    }
}

/// A column with names that commas separate.
fn names(row: &SimpleQueryRow, column: usize) -> Vec<String> {
    let text = row.get(column).unwrap_or_default();
    text.split(',').filter(|n| !n.is_empty()).map(str::to_owned).collect()
}

/// A column with an age in milliseconds. It is negative after the wall clock was set back, which
/// must not look like a failure of the server.
fn age(row: &SimpleQueryRow, column: usize) -> Result<Option<u64>, Error> {
    Ok(field::<i64>(row, column, "an age")?.map(|ms| ms.max(0).unsigned_abs()))
}

/// A process and the age of its transaction, from two columns.
fn transaction(row: &SimpleQueryRow, column: usize) -> Result<Option<OpenTransaction>, Error> {
    let (pid, ms) = (field(row, column, "a process ID")?, age(row, column + 1)?);
    Ok(pid.zip(ms).map(|(pid, ms)| OpenTransaction { pid, ms }))
}
