//! The running transactions of clients and background jobs, for which planned work waits.

use std::time::Duration;

use quorate_core::drain::BusySession;
use tokio_postgres::SimpleQueryRow;

use super::{Admin, need};
use crate::base::Error;

/// Extensions choose their workers' types, so this lists the processes that are no jobs: they
/// belong to another session, or resume their work on the next writer.
const SQL: &str = "\
SELECT pid, usename, datname,
  coalesce(nullif(application_name, ''), nullif(backend_type, 'client backend')), greatest(0,
  1000 * extract(epoch FROM clock_timestamp() - coalesce(xact_start, state_change)))::bigint
FROM pg_stat_activity WHERE (backend_type = 'client backend'
    OR xact_start IS NOT NULL AND datid IS NOT NULL AND backend_type NOT ILIKE ALL (ARRAY[
      'autovacuum %', 'autoprewarm %', 'logical replication %', 'parallel worker', 'slotsync worker',
      'walsender', 'pglogical %', 'Citus Maintenance Daemon%', '%launcher', '%scheduler']))
  AND usename IS DISTINCT FROM 'quorate' AND state IS DISTINCT FROM 'idle'
  AND application_name IS DISTINCT FROM 'quorate watch'
  AND (application_name, state, backend_xid IS NULL)
    IS DISTINCT FROM ('quorate agent', 'idle in transaction', true)";

impl Admin {
    /// The clients and background jobs with an open statement or transaction, without Quorate's
    /// own. Its superuser's sessions count, unless they only hold a lock.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`], [`Error::Unreadable`].
    pub async fn busy_sessions(&self) -> Result<Vec<BusySession>, Error> {
        self.questions.ask("list its busy sessions", SQL).await?.rows.iter().map(session).collect()
    }
}

fn session(row: &SimpleQueryRow) -> Result<BusySession, Error> {
    let text = |column: usize| row.get(column).unwrap_or_default().to_owned();
    Ok(BusySession {
        pid: need(row, 0, "a process ID")?,
        role: text(1),
        database: text(2),
        application: text(3),
        age: Duration::from_millis(need(row, 4, "an age")?),
    })
}
