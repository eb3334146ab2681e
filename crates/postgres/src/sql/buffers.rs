//! Lists the blocks in a writer's shared buffers, without installing an extension.

use super::access::DATABASE;
use super::{Admin, is_true, need};
use crate::base::Error;
use crate::datadir::page_cache::EXTENT_BLOCKS;

/// Most extents in a list, of at most 65 bytes each. They cover 128 GB of neighbouring blocks, or
/// 2 GB of single ones.
const EXTENTS_MAX: usize = 1 << 18;

const HAS_MODULE: &str =
    "SELECT EXISTS (SELECT FROM pg_available_extensions WHERE name = 'pg_buffercache')";

/// As a replica, the session fires no ordinary event trigger. Those of regions always fire, and
/// read the second setting.
const DECLARE: &str = "SET LOCAL session_replication_role = replica; \
    SET LOCAL quorate.adapting = on; \
    CREATE FUNCTION pg_temp.buffers() RETURNS SETOF record \
    AS '$libdir/pg_buffercache', 'pg_buffercache_pages' LANGUAGE C";

impl Admin {
    /// How many blocks sessions have read into the buffers, since the statistics were reset.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`].
    pub async fn blocks_read(&self) -> Result<u64, Error> {
        let sql = "SELECT sum(blks_read) FROM pg_stat_database";
        need(&self.questions.row("count the blocks that it has read", sql).await?, 0, "a count")
    }

    /// The buffers of all databases, with one [`Extent`](crate::page_cache::Extent) in each line,
    /// the most used first. `None` without the module `pg_buffercache`.
    ///
    /// The function exists only in a transaction that rolls back, so no other session sees it.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`] (on a standby too).
    pub async fn buffers(&self) -> Result<Option<String>, Error> {
        let session = self.background(DATABASE).await?;
        if !session.rows("list its modules", HAS_MODULE).await?.iter().any(|row| is_true(row, 0)) {
            return Ok(None);
        }
        let sql = format!(
            "BEGIN; {DECLARE}; \
             SELECT string_agg(concat_ws(' ', space, db, file, fork, extent, blocks), E'\\n') FROM ( \
               SELECT space, db, file, fork, block / {EXTENT_BLOCKS} AS extent, \
                 to_hex(bit_or(1::int8 << (block % {EXTENT_BLOCKS})::int)) AS blocks \
               FROM pg_temp.buffers() AS (id int, file oid, space oid, db oid, fork int2, \
                 block int8, dirty bool, uses int2, pins int) \
               WHERE file IS NOT NULL GROUP BY 1, 2, 3, 4, 5 \
               ORDER BY max(uses) DESC, 1, 2, 3, 4, 5 LIMIT {EXTENTS_MAX}) AS extents; \
             ROLLBACK"
        );
        let rows = session.rows("list its buffers", &sql).await?;
        Ok(Some(rows.first().and_then(|row| row.get(0)).unwrap_or_default().to_owned()))
    }
}
