//! Finds the unlogged tables of all databases. It reads only catalogs: even a table's size would
//! need a lock on that table.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use tokio_postgres::SimpleQueryRow;

use super::{Admin, need};
use crate::Error;

/// Most tables that are named, so that they fit into a sentence.
const NAMED_MAX: usize = 10;

/// Each database, and whether its catalogs are free. A login that waits for a catalog ignores all
/// timeouts, and outlives its client.
const DATABASES: &str = "
SELECT datname, oid NOT IN (
    SELECT database FROM pg_locks
    WHERE locktype = 'relation' AND relation < 16384 AND mode = 'AccessExclusiveLock')
FROM pg_database WHERE datallowconn AND NOT datistemplate AND datconnlimit <> -2 ORDER BY 1";

const TABLES: &str = "
SELECT format('%I.%I.%I', current_database(), nspname, relname), count(*) OVER ()
FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace
WHERE relpersistence = 'u' AND relkind = 'r' AND nspname <> 'quorate' ORDER BY 1";

/// The result of a search for unlogged tables.
#[derive(Debug, Default)]
pub struct UnloggedSearch {
    /// How many it has found.
    pub count: usize,
    /// The first ones, as `database.schema.table`.
    pub names: Vec<String>,
    /// The databases that were locked, failed, or came too late.
    pub unread_databases: usize,
}

impl Admin {
    /// Searches one database after the other, until the time is over.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`] if it cannot list the databases; [`Error::Unreadable`].
    pub async fn unlogged_tables(&self, within: Duration) -> Result<UnloggedSearch, Error> {
        let deadline = Instant::now() + within;
        let mut search = UnloggedSearch::default();
        for database in self.questions.ask("list the databases", DATABASES).await?.rows {
            let is_readable = database.get(1) == Some("t") && Instant::now() < deadline;
            let rows = match database.get(0).filter(|_| is_readable) {
                Some(name) => timeout_at(deadline, Box::pin(self.unlogged_in(name))).await.ok(),
                None => None,
            };
            match rows {
                Some(Ok(rows)) => search.add(&rows)?,
                Some(Err(_)) | None => search.unread_databases += 1,
            }
        }
        Ok(search)
    }

    async fn unlogged_in(&self, database: &str) -> Result<Vec<SimpleQueryRow>, Error> {
        let session = self.background(database).await?;
        session.rows("list the unlogged tables", &format!("{TABLES} LIMIT {NAMED_MAX}")).await
    }
}

impl UnloggedSearch {
    fn add(&mut self, rows: &[SimpleQueryRow]) -> Result<(), Error> {
        self.count += rows.first().map_or(Ok(0_usize), |row| need(row, 1, "a count"))?;
        self.names.extend(rows.iter().filter_map(|row| row.get(0)).map(str::to_owned));
        self.names.truncate(NAMED_MAX);
        Ok(())
    }
}
