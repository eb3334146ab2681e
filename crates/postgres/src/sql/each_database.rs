//! Runs a query about the catalogs in every database.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use tokio_postgres::SimpleQueryRow;

use super::Admin;
use crate::base::Error;

/// Each database, and whether its catalogs are free. A login that waits for a catalog ignores all
/// timeouts, and outlives its client.
const DATABASES: &str = "
SELECT datname, oid NOT IN (
    SELECT database FROM pg_locks
    WHERE locktype = 'relation' AND relation < 16384 AND mode = 'AccessExclusiveLock')
FROM pg_database WHERE datallowconn AND NOT datistemplate AND datconnlimit <> -2 ORDER BY 1";

#[derive(Default)]
pub(super) struct Found {
    /// The rows of each database that has answered.
    pub(super) answers: Vec<Vec<SimpleQueryRow>>,
    /// The databases that were locked, failed, or came too late.
    pub(super) unread: usize,
}

impl Admin {
    /// Asks one database after the other, until the time is over.
    pub(super) async fn in_each_database(
        &self,
        purpose: &'static str,
        sql: &str,
        within: Duration,
    ) -> Result<Found, Error> {
        let deadline = Instant::now() + within;
        let databases = self.questions.ask("list the databases", DATABASES).await?.rows;
        let mut found = Found::default();
        for database in &databases {
            let is_readable = database.get(1) == Some("t") && Instant::now() < deadline;
            let rows = match database.get(0).filter(|_| is_readable) {
                Some(name) => {
                    let ask = async { self.background(name).await?.rows(purpose, sql).await };
                    timeout_at(deadline, Box::pin(ask)).await.ok()
                }
                None => None,
            };
            match rows {
                Some(Ok(rows)) => found.answers.push(rows),
                Some(Err(_)) | None => found.unread += 1,
            }
        }
        Ok(found)
    }
}
