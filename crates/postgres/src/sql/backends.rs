//! The server's processes and their waits for locks, for `quorate clients`.

use tokio_postgres::SimpleQueryRow;

use super::{Admin, Pool, field, literal, need};
use crate::base::Error;

/// Bytes of a statement's text: as many as PostgreSQL keeps by default.
pub(super) const STATEMENT_MAX: usize = 1024;

/// Blockers of one process. In a long queue for a lock, each waits for all those before it.
const BLOCKERS_MAX: usize = 8;

/// A row of `pg_stat_activity`. Unknown texts are empty.
#[derive(Debug, Clone)]
pub struct Backend {
    /// `pid`.
    pub pid: i32,
    /// `backend_type`.
    pub kind: String,
    /// `usename`.
    pub role: String,
    /// `datname`.
    pub database: String,
    /// `application_name`.
    pub application: String,
    /// `state`.
    pub state: String,
    /// `wait_event_type` and `wait_event`.
    pub wait_event: String,
    /// The age of its transaction.
    pub transaction_ms: Option<u64>,
    /// `pg_blocking_pids`. 0 is a prepared transaction.
    pub blocked_by: Vec<i32>,
    /// `query`.
    pub statement: String,
}

impl Admin {
    /// All processes of the server.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`], [`Error::Unreadable`].
    pub async fn backends(&self) -> Result<Vec<Backend>, Error> {
        // Only waiting processes are asked for blockers, because that briefly locks the lock manager.
        let statement = statement_as_hex();
        let sql = format!(
            "SELECT pid, backend_type, usename, datname, application_name, state,
                wait_event_type || ': ' || wait_event,
                abs(1000 * extract(epoch FROM clock_timestamp() - xact_start))::bigint,
                CASE WHEN wait_event_type = 'Lock'
                  THEN array_to_string((pg_blocking_pids(pid))[1:{BLOCKERS_MAX}], ',') END,
                {statement}
              FROM pg_stat_activity"
        );
        self.questions.ask("list its processes", &sql).await?.rows.iter().map(backend).collect()
    }

    /// Signals the end to a role's sessions that began before this time, in milliseconds since 1970.
    /// Returns how many there were.
    ///
    /// A commit that waits for standbys gets no signal, because the writer would show it too early.
    /// Superusers' sessions do not count, because Quorate's own are among them.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`], [`Error::Unreadable`].
    pub async fn terminate_backends(&self, role: &str, before_ms: u64) -> Result<usize, Error> {
        let sql = format!(
            "SELECT count(CASE WHEN wait_event = 'SyncRep' THEN false \
                          ELSE pg_terminate_backend(pid) END) \
             FROM pg_stat_activity JOIN pg_roles r ON r.oid = usesysid \
             WHERE rolname = {} AND NOT rolsuper \
             AND backend_type IN ('client backend', 'walsender') \
             AND backend_start < to_timestamp({before_ms} / 1000.0)",
            literal(role)
        );
        need(&self.questions.row("terminate a role's sessions", &sql).await?, 0, "a count")
    }

    /// Signals the end to one session or autovacuum worker, unless its commit waits for standbys.
    /// Returns whether there is such a process. Quorate's own sessions do not count.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`], [`Error::Unreadable`].
    pub async fn terminate_process(&self, pid: i32) -> Result<bool, Error> {
        let sql = format!(
            "SELECT count(CASE WHEN wait_event = 'SyncRep' THEN false \
                          ELSE pg_terminate_backend(pid) END) \
             FROM pg_stat_get_activity({pid}) WHERE pid = {pid} \
             AND backend_type IN ('client backend', 'walsender', 'autovacuum worker') \
             AND application_name NOT LIKE 'quorate %'"
        );
        // Only a superuser may signal a superuser's session, or autovacuum.
        let pool = Pool::superuser(&self.options, &self.superuser);
        let row = pool.row("terminate a process", &sql).await?;
        Ok(need::<usize>(&row, 0, "a count")? > 0)
    }
}

fn backend(row: &SimpleQueryRow) -> Result<Backend, Error> {
    let text = |column: usize| row.try_get(column).ok().flatten().unwrap_or_default().to_owned();
    let mut blocked_by: Vec<i32> = text(8).split(',').filter_map(|pid| pid.parse().ok()).collect();
    blocked_by.sort_unstable();
    blocked_by.dedup();
    Ok(Backend {
        pid: need(row, 0, "a process ID")?,
        kind: text(1),
        role: text(2),
        database: text(3),
        application: text(4),
        state: text(5),
        wait_event: text(6),
        transaction_ms: field(row, 7, "an age")?,
        blocked_by,
        statement: from_hex(&text(9)),
    })
}

/// An expression for the beginning of the column `query`. Each statement has its own database's
/// encoding, so it travels as bytes.
pub fn statement_as_hex() -> String {
    format!(r"encode(substr(replace(query, '\', '\\')::bytea, 1, {STATEMENT_MAX}), 'hex')")
}

/// Reads the result of [`statement_as_hex`].
pub fn from_hex(hex: &str) -> String {
    let byte = |at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok();
    let bytes: Vec<u8> = (0..hex.len()).step_by(2).filter_map(byte).collect();
    String::from_utf8_lossy(&bytes).into_owned()
}
