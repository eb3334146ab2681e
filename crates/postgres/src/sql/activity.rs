//! The server's processes, for the budget of connections and for pacing. The queries avoid the view
//! `pg_stat_activity`, because users can lock the catalogs that it joins.

use super::{Admin, need};
use crate::base::Error;

impl Admin {
    /// `max_connections`, `superuser_reserved_connections`, and the connections that are open.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`], [`Error::Unreadable`].
    pub async fn connection_counts(&self) -> Result<[usize; 3], Error> {
        let sql = "SELECT current_setting('max_connections'), \
            current_setting('superuser_reserved_connections'), count(*) \
            FROM pg_stat_get_activity(NULL) WHERE backend_type = 'client backend'";
        let row = self.snapshots.row("count its connections", sql).await?;
        let number = |column| need(&row, column, "a number of connections");
        Ok([number(0)?, number(1)?, number(2)?])
    }

    /// The processes whose transactions have an ID, each with that ID.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`], [`Error::Unreadable`].
    pub async fn transaction_ids(&self) -> Result<Vec<(i32, u32)>, Error> {
        let sql =
            "SELECT pid, backend_xid FROM pg_stat_get_activity(NULL) WHERE backend_xid IS NOT NULL";
        let rows = self.snapshots.ask("list its writing transactions", sql).await?.rows;
        let pair = |row| Ok((need(row, 0, "a process ID")?, need(row, 1, "a transaction ID")?));
        rows.iter().map(pair).collect()
    }
}
