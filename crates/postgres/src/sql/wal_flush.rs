//! Flushes WAL that no commit waits for, so that standbys get it now.

use quorate_core::Lsn;

use super::{Admin, need};
use crate::Error;

const ACTION: &str = "flush its WAL";
const POSITIONS: &str = "SELECT pg_current_wal_insert_lsn(), pg_current_wal_flush_lsn()";

/// PostgreSQL has no function for a flush, and flushes only a commit that follows other WAL of its
/// transaction. A row lock is such WAL. It leaves no dead row, and logical decoding shows no change.
const COMMIT: (&str, &str) = (
    "SET LOCAL synchronous_commit = local; ",
    "SELECT FROM quorate.term FOR KEY SHARE SKIP LOCKED",
);

/// Wastes the rest of a segment, but needs neither that row nor a transaction ID.
const SWITCH: &str = "SELECT pg_logical_emit_message(false, 'quorate', ''); SELECT pg_switch_wal()";

impl Admin {
    /// Flushes all WAL that this writer has produced so far, and returns its end.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`] (on a standby too).
    pub async fn flush_wal(&self) -> Result<Lsn, Error> {
        let row = self.flushes.prepared_row(ACTION, "positions", ("", POSITIONS)).await?;
        let inserted: Lsn = need(&row, 0, "the end of the WAL")?;
        let flushed: Lsn = need(&row, 1, "the end of the flushed WAL")?;
        if flushed < inserted && self.flushes.prepared_row(ACTION, "flush", COMMIT).await.is_err() {
            self.flushes.ask(ACTION, SWITCH).await?;
        }
        Ok(inserted)
    }
}
