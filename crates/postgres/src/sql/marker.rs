//! Writes WAL without a table, so that no lock, publication, trigger or restore can hinder it.

use quorate_core::Lsn;
use tokio_postgres::error::SqlState;

use super::connection::{Answer, Pool};
use super::{Admin, need};
use crate::base::Error;

const POSITIONS: &str = "SELECT pg_current_wal_insert_lsn(), pg_current_wal_flush_lsn()";

/// PostgreSQL has no function for a flush, and flushes only a commit that follows other WAL of its
/// transaction. The message is such WAL. Logical decoding omits it, because it is rolled back.
pub(crate) const HIDDEN_MESSAGE: &str =
    "SAVEPOINT s; SELECT pg_logical_emit_message(true, 'quorate', ''); ROLLBACK TO s";

/// Wastes the rest of a segment, but needs no transaction ID.
pub(crate) const SWITCH: &str =
    "SELECT pg_logical_emit_message(false, 'quorate', ''); SELECT pg_switch_wal()";

/// The result of writing a marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Marker {
    /// It is flushed, and any wait for standbys has ended as usual.
    Held,
    /// The wait for standbys was cut short: only this server is known to hold it.
    LocalOnly,
}

impl Admin {
    /// Commits a transaction that changes nothing, and waits for the synchronous standbys. Rule R10
    /// needs only that a commit set holds some WAL of the term's timeline. The caller limits the time.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`].
    pub async fn write_marker(&self) -> Result<Marker, Error> {
        let answer = commit(&self.marker, "write the term's first commit", "on").await?;
        Ok(if answer.local_only { Marker::LocalOnly } else { Marker::Held })
    }

    /// Flushes all WAL that this writer has produced so far, and returns its end. Standbys then get
    /// WAL that no commit waits for.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`] (on a standby too).
    pub async fn flush_wal(&self) -> Result<Lsn, Error> {
        const ACTION: &str = "flush its WAL";
        let row = self.flushes.prepared_row(ACTION, "positions", POSITIONS).await?;
        let inserted: Lsn = need(&row, 0, "the end of the WAL")?;
        let flushed: Lsn = need(&row, 1, "the end of the flushed WAL")?;
        if flushed < inserted {
            commit(&self.flushes, ACTION, "local").await?;
        }
        Ok(inserted)
    }
}

async fn commit(pool: &Pool, action: &'static str, level: &str) -> Result<Answer, Error> {
    let sql = format!("BEGIN; SET LOCAL synchronous_commit = {level}; {HIDDEN_MESSAGE}; COMMIT");
    match pool.ask(action, &sql).await {
        // No transaction ID is left. An operator must be able to log in and repair that.
        Err(error) if error.has_code(&SqlState::PROGRAM_LIMIT_EXCEEDED) => {
            pool.ask(action, SWITCH).await
        }
        answer => answer,
    }
}
