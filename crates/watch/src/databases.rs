//! The server's databases, and whether a login to each is harmless.

use std::collections::BTreeMap;

use crate::session::{Failure, Row, Session};

/// A superuser counts towards a `CONNECTION LIMIT`, and a login waits for locked catalogs without a limit.
const SQL: &str = "
SELECT oid, datname, pg_stat_get_db_blocks_fetched(oid), datallowconn AND NOT datistemplate,
  (datconnlimit = -1 OR pg_stat_get_db_numbackends(oid) + 2 < datconnlimit) AND NOT ARRAY[oid, 0] && ARRAY(
    SELECT DISTINCT database FROM pg_locks
    WHERE locktype = 'relation' AND relation < 16384 AND mode = 'AccessExclusiveLock'),
  pg_stat_get_db_tuples_inserted(oid) + pg_stat_get_db_tuples_updated(oid)
FROM pg_database";

pub(crate) type Databases = BTreeMap<u32, KnownDatabase>;

#[derive(Debug, Clone, Default)]
pub(crate) struct KnownDatabase {
    pub name: String,
    /// The pages that this server has read in it.
    pub work: u64,
    /// The rows that it has inserted or updated there.
    pub writes: u64,
    /// It accepts connections, and is no template.
    pub is_open: bool,
    /// A login would neither wait, nor take a client's place.
    pub is_free: bool,
}

impl KnownDatabase {
    /// Autovacuum skips a database that has no statistics, but would not after a login.
    pub(crate) fn is_in_use(&self) -> bool {
        self.is_open && self.work > 0
    }
}

pub(crate) async fn list(session: &Session) -> Result<Databases, Failure> {
    let database = |row: &Row| KnownDatabase {
        name: row.get(1),
        work: row.get(2),
        writes: row.get(5),
        is_open: row.is_true(3),
        is_free: row.is_true(4),
    };
    let rows = session.rows(SQL).await?;
    let named = rows.iter().filter(|row| !row.text(1).is_empty());
    Ok(named.map(|row| (row.get(0), database(row))).collect())
}
