//! Analyzes tables as autovacuum would: slowly, one at a time, and giving way to other sessions.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::background::Background;
use super::subscriptions::from_hex;
use super::{Admin, is_true, need};
use crate::base::Error;

/// Pause between two looks for a session that waits for ours.
const WAITER_LOOK: Duration = Duration::from_millis(200);
/// Pause after giving way, in which the other session gets its turn.
const GIVE_WAY: Duration = Duration::from_secs(1);
/// Pause after each table, because small tables never reach the limit of [`THROTTLE`].
const TABLE_PAUSE: Duration = Duration::from_millis(20);
/// Smaller system catalogs are left out. Each database has dozens, and few of them ever change.
const CATALOG_BYTES_MIN: u64 = 8 << 20;
/// The lowest OID of a user's object.
const FIRST_USER_OID: u32 = 16384;

/// At most 1,000 blocks a second from outside the buffers: clients need the disk now.
const THROTTLE: &str = "SET vacuum_cost_delay = '20ms'; SET vacuum_cost_limit = 40; \
    SET vacuum_cost_page_hit = 1; SET vacuum_cost_page_miss = 2; SET vacuum_cost_page_dirty = 2";

/// An interrupted `DROP DATABASE` leaves the limit -2.
const DATABASES: &str = "SELECT oid, encode(namesend(datname), 'hex') FROM pg_database \
    WHERE datallowconn AND NOT datistemplate AND datconnlimit <> -2 \
    AND current_setting('autovacuum')::bool AND current_setting('track_counts')::bool ORDER BY oid";

/// The result of one pass over all databases.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Analyzed {
    /// The tables that it has analyzed.
    pub tables: usize,
    /// The tables and databases that were in use or failed, and need another pass.
    pub left: usize,
}

/// A pass within one database.
struct Pass<'a> {
    since: Instant,
    /// The OID of the last table that was tried.
    table: u32,
    analyzed: &'a mut Analyzed,
}

impl Admin {
    /// Analyzes the tables that nobody has analyzed since a moment, except empty ones and those
    /// without autovacuum. Dropping the future ends its statement.
    ///
    /// # Errors
    /// [`Error::Connect`] or [`Error::Sql`], if the databases cannot be listed.
    pub async fn analyze(&self, since: Instant) -> Result<Analyzed, Error> {
        let mut analyzed = Analyzed::default();
        for row in self.questions.ask("list its databases", DATABASES).await?.rows {
            let (oid, name) = (need(&row, 0, "an OID")?, from_hex(row.get(1).unwrap_or_default()));
            let pass = Pass { since, table: 0, analyzed: &mut analyzed };
            if let Err(error) = self.analyze_database(oid, &name, pass).await {
                tracing::debug!(%error, database = name, "cannot analyze a database");
                analyzed.left += 1;
            }
        }
        Ok(analyzed)
    }

    async fn analyze_database(
        &self,
        oid: u32,
        name: &str,
        mut pass: Pass<'_>,
    ) -> Result<(), Error> {
        loop {
            let (session, first) = (self.background(name).await?, pass.table);
            let sql = format!("{THROTTLE}; SELECT pg_backend_pid()");
            let rows = session.rows("limit the rate of ANALYZE", &sql).await?;
            let pid = rows.first().map_or(Ok(0), |row| need(row, 0, "a process ID"))?;
            tokio::select! {
                done = pass.run(session) => return done,
                awaited = self.is_awaited(pid, oid) => awaited?,
            }
            pass.analyzed.left += 1;
            if pass.table == first {
                return Ok(());
            }
            sleep(GIVE_WAY).await;
        }
    }

    /// Returns when a session waits for something that this backend has locked, or wants to drop,
    /// rename or copy its database. Those commands lock the database, and fail after 5 s unless all
    /// its sessions have ended.
    async fn is_awaited(&self, pid: i32, database: u32) -> Result<(), Error> {
        let sql = format!(
            "WITH locks AS (SELECT *, (locktype, database, relation, virtualxid, transactionid, \
               classid, objid)::text AS target FROM pg_locks \
               WHERE pid = {pid} OR NOT granted OR locktype = 'object') \
             SELECT EXISTS (SELECT FROM locks WHERE NOT granted AND pid <> {pid} \
               AND locktype <> 'extend' AND target IN (SELECT target FROM locks WHERE pid = {pid} AND granted) \
               OR classid = 'pg_database'::regclass AND objid = '{database}' \
               AND mode IN ('ShareLock', 'AccessExclusiveLock'))"
        );
        loop {
            sleep(WAITER_LOOK).await;
            if is_true(&self.slow.row("list its locks", &sql).await?, 0) {
                return Ok(());
            }
        }
    }
}

impl Pass<'_> {
    async fn run(&mut self, session: Background) -> Result<(), Error> {
        while let Some(table) = self.next_table(&session).await? {
            self.table = table;
            if let Err(error) = self.analyze_table(&session).await {
                tracing::debug!(%error, table, "cannot analyze a table");
                self.analyzed.left += 1;
            }
        }
        Ok(())
    }

    async fn next_table(&self, session: &Background) -> Result<Option<u32>, Error> {
        let (last, seconds) = (self.table, self.since.elapsed().as_secs_f64());
        let sql = format!(
            "SELECT oid FROM pg_class WHERE oid > '{last}' AND relkind IN ('r', 'm') \
             AND relpersistence = 'p' AND oid <> 'pg_statistic'::regclass \
             AND NOT EXISTS (SELECT FROM pg_options_to_table(reloptions) \
               WHERE CASE option_name WHEN 'autovacuum_enabled' THEN NOT option_value::bool END) \
             AND greatest(pg_stat_get_last_analyze_time(oid), pg_stat_get_last_autoanalyze_time(oid), \
               '-infinity') < now() - make_interval(secs => {seconds}) \
             ORDER BY oid LIMIT 1"
        );
        let rows = session.rows("list its tables", &sql).await?;
        rows.first().map(|row| need(row, 0, "an OID")).transpose()
    }

    async fn analyze_table(&mut self, session: &Background) -> Result<(), Error> {
        // The planner assumes that a new table will grow, until ANALYZE records that it is empty.
        let least = if self.table < FIRST_USER_OID { CATALOG_BYTES_MIN } else { 1 };
        let table = format!("'{}'::regclass", self.table);
        let sql = format!("SELECT {table} WHERE pg_relation_size({table}) >= {least}");
        let rows = session.rows("measure a table", &sql).await?;
        // PostgreSQL has quoted the name. It runs the functions of indexes as the table's owner.
        if let Some(name) = rows.first().and_then(|row| row.get(0)) {
            session.rows("analyze a table", &format!("ANALYZE {name}")).await?;
            self.analyzed.tables += 1;
            sleep(TABLE_PAUSE).await;
        }
        Ok(())
    }
}
