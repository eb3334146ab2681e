//! The writer's checkpoint before a standby is copied.
//!
//! A standby makes no checkpoints of its own: a copy of it begins at one of the writer's, which may be hours
//! old while nobody writes.

use std::path::Path;

use quorate_core::Lsn;
use tokio_postgres::SimpleQueryMessage;

use crate::base::Error;
use crate::sql::Remote;

/// Writes a checkpoint on the server behind a socket that leads there. Returns where its WAL ends then.
///
/// # Errors
/// [`Error::Connect`], [`Error::Sql`], [`Error::Unreadable`].
pub async fn checkpoint_end(dir: &Path) -> Result<Lsn, Error> {
    let remote = Remote::connect(dir, "quorate-backup").await?;
    let asked = async {
        remote.client.batch_execute("CHECKPOINT").await?;
        remote.client.simple_query("SELECT pg_catalog.pg_current_wal_flush_lsn()").await
    };
    let answer = asked.await;
    let answer = answer.map_err(|source| Error::Sql { action: "write a checkpoint", source })?;
    let end = answer.iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => row.get(0)?.parse().ok(),
        _ => None,
    });
    let value = String::new();
    end.ok_or(Error::Unreadable { what: "the end of the writer's WAL", value })
}
