//! Whether a whole copy of the writer is quicker than a rewind.
//!
//! `pg_rewind` copies every file in the writer's `pg_wal`, also the WAL that is kept for standbys
//! and the segments that wait for reuse. `pg_basebackup` copies only the WAL of its own duration.
//! So for a small database, a rewind moves several times as many bytes.

use std::path::Path;

use tokio_postgres::SimpleQueryMessage;

use crate::base::limits::REWIND_EXCESS_BYTES;
use crate::base::{Error, ServerOptions};
use crate::datadir::disk_reserve;
use crate::sql::Remote;

const SIZES: &str = "SELECT (SELECT pg_catalog.sum(size) FROM pg_catalog.pg_ls_waldir()), \
    (SELECT pg_catalog.sum(pg_catalog.pg_database_size(oid)) FROM pg_catalog.pg_database)";

/// The bytes of a writer's files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WriterSizes {
    /// All files in `pg_wal`.
    pub wal: u64,
    /// All databases.
    pub data: u64,
}

impl WriterSizes {
    /// A copy stands beside the old data until it is complete, so it needs room.
    fn favour_copy(self, free: u64) -> bool {
        self.wal >= self.data + REWIND_EXCESS_BYTES && free >= 2 * self.data + REWIND_EXCESS_BYTES
    }
}

/// The sizes of the writer behind `conn_dir`, if they make a copy quicker than a rewind.
///
/// # Errors
/// [`Error::Connect`], [`Error::Sql`], [`Error::Io`].
pub async fn copy_is_quicker(
    options: &ServerOptions,
    conn_dir: &Path,
) -> Result<Option<WriterSizes>, Error> {
    let writer = Remote::connect(conn_dir, "quorate-rewind").await?;
    let answer = writer.client.simple_query(SIZES).await;
    let answer = answer.map_err(|source| Error::Sql { action: "report its size", source })?;
    let sizes = answer.iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => {
            Some(WriterSizes { wal: row.get(0)?.parse().ok()?, data: row.get(1)?.parse().ok()? })
        }
        _ => None,
    });
    let free = disk_reserve::room_at(&options.data_dir)?.free;
    Ok(sizes.filter(|sizes| sizes.favour_copy(free)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_small_database_with_much_wal_and_room_is_copied() {
        let copies = |wal: u64, data: u64, free: u64| {
            WriterSizes { wal: wal << 20, data: data << 20 }.favour_copy(free << 20)
        };
        assert!(copies(512, 50, 1000));
        assert!(!copies(60, 50, 1000));
        assert!(!copies(1024, 100_000, 1_000_000));
        assert!(!copies(512, 50, 100));
    }
}
