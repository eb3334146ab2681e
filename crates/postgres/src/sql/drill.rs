//! Support for drills: a table that their clients write to, and failures that a server can be
//! given.
//!
//! A drill's slot belongs to its session. If Quorate dies, the slot ends, and no WAL is kept
//! forever.

use quorate_core::Lsn;
use rustix::process::{Pid, Signal, kill_process};

use super::connection::{Connection, Pool};
use super::{Admin, field, literal};
use crate::base::{Error, procfs};
use crate::process::server::{Server, Status};

/// Name of a drill's schema and slot, and prefix of its roles.
pub const DRILL: &str = "drill_canary";

/// Most connections of a drill's clients.
const CONNECTIONS_MAX: u32 = 100;

/// A slot that keeps WAL until this is dropped.
#[derive(Debug)]
pub struct KeptLog {
    /// The slot ends with this session.
    _session: Connection,
}

impl Admin {
    /// Creates the role of a drill's clients, and their tables, the only ones that the role may use.
    /// Remains of an interrupted drill are removed first. `verifier` has the form of `rolpassword`.
    /// The role cannot log in after `seconds`. Returns the role's name. No earlier drill had it,
    /// because connections and passwords of an earlier one may still be cached.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`] (when another object already has the schema's name).
    pub async fn stage_drill(
        &self,
        number: u64,
        verifier: &str,
        seconds: u64,
    ) -> Result<String, Error> {
        let superuser = self.superuser().await;
        self.clear(&superuser).await?;
        let role = format!("{DRILL}_{number}");
        let sql = format!(
            "BEGIN; SET LOCAL synchronous_commit = on; \
             CREATE ROLE {role} LOGIN PASSWORD {} CONNECTION LIMIT {CONNECTIONS_MAX}; \
             DO $$ BEGIN EXECUTE format('ALTER ROLE {role} VALID UNTIL %L', \
             clock_timestamp() + make_interval(secs => {seconds})); END $$; \
             GRANT CONNECT ON DATABASE postgres TO {role}; \
             ALTER ROLE {role} SET default_transaction_read_only = off; \
             ALTER ROLE {role} SET default_transaction_isolation = 'read committed'; \
             CREATE SCHEMA {DRILL} AUTHORIZATION {role}; \
             SET LOCAL ROLE {role}; \
             CREATE TABLE {DRILL}.canary (client int, n bigint, padding text, \
             PRIMARY KEY (client, n)); \
             CREATE TABLE {DRILL}.pages WITH (autovacuum_enabled = false) AS \
             SELECT n FROM generate_series(1, 1000) AS n; \
             CREATE VIEW {DRILL}.place AS SELECT pg_is_in_recovery() AS standby; \
             COMMIT",
            literal(verifier)
        );
        superuser.ask("create the role and table of a drill", &sql).await?;
        Ok(role)
    }

    /// Removes the objects of [`Admin::stage_drill`], and nothing that another role owns.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`].
    pub async fn clear_drill(&self) -> Result<(), Error> {
        self.clear(&self.superuser().await).await
    }

    async fn clear(&self, superuser: &Pool) -> Result<(), Error> {
        let sql = format!(
            "BEGIN; SET LOCAL synchronous_commit = on; \
             DO $$ DECLARE role name; BEGIN \
             FOR role IN SELECT rolname FROM pg_roles WHERE rolname ~ '^{DRILL}_[0-9]+$' LOOP \
             PERFORM pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = role; \
             EXECUTE format('DROP OWNED BY %I', role); \
             EXECUTE format('DROP ROLE %I', role); \
             END LOOP; END $$; COMMIT"
        );
        superuser.ask("remove the role and table of a drill", &sql).await.map(drop)
    }

    /// The file of a drill's table that no client uses, so that a drill may damage it. `None`: there is
    /// no such table, or it belongs to no drill's role.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`].
    pub async fn drill_file(&self) -> Result<Option<String>, Error> {
        let sql = format!(
            "SELECT pg_relation_filepath(c.oid) FROM pg_class c \
             JOIN pg_namespace n ON n.oid = relnamespace JOIN pg_roles r ON r.oid = relowner \
             WHERE (nspname, relname) = ('{DRILL}', 'pages') AND rolname ~ '^{DRILL}_[0-9]+$'"
        );
        let rows = self.questions.ask("find the table of a drill", &sql).await?.rows;
        Ok(rows.first().and_then(|row| row.get(0)).map(str::to_owned))
    }

    /// Pauses a standby's replay, or resumes it.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`] (on a writer).
    pub async fn pause_replay(&self, paused: bool) -> Result<(), Error> {
        let sql =
            if paused { "SELECT pg_wal_replay_pause()" } else { "SELECT pg_wal_replay_resume()" };
        self.questions.ask("pause or resume replay", sql).await.map(drop)
    }

    /// Creates a slot that keeps this writer's WAL from now on.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`] (when all slots are in use).
    pub async fn keep_log(&self) -> Result<KeptLog, Error> {
        let sql = format!("SELECT pg_create_physical_replication_slot('{DRILL}', true, true)");
        let session = self.slow.dedicated("create a slot", &sql).await?;
        Ok(KeptLog { _session: session })
    }

    /// Bytes of WAL that [`KeptLog`] keeps on this writer; `None` when there is no such slot.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`] (on a standby), [`Error::Unreadable`].
    pub async fn kept_log(&self) -> Result<Option<u64>, Error> {
        let sql = format!(
            "SELECT restart_lsn, pg_current_wal_lsn() FROM pg_replication_slots \
             WHERE slot_name = '{DRILL}'"
        );
        let rows = self.questions.ask("report how much WAL a slot keeps", &sql).await?.rows;
        let Some(row) = rows.first() else { return Ok(None) };
        let from: Option<Lsn> = field(row, 0, "a slot's position")?;
        let to: Option<Lsn> = field(row, 1, "the end of the WAL")?;
        Ok(from.zip(to).map(|(from, to)| to.bytes_since(from)))
    }
}

impl Server {
    /// Kills the postmaster, as the kernel does when memory runs out. Returns whether
    /// there was one.
    pub fn crash(&self) -> bool {
        let Status::Running { pid } = *self.status().borrow() else { return false };
        let ours = procfs::process(pid).is_some_and(|p| p.name == "postgres");
        match Pid::from_raw(pid).filter(|_| ours) {
            Some(pid) => kill_process(pid, Signal::KILL).is_ok(),
            None => false,
        }
    }
}
