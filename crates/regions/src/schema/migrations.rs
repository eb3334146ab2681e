//! The version of Quorate's objects in a region's database, and the steps between versions.
//!
//! A new database gets the objects of version 0, and then takes the same steps as an old one. To
//! change an object, raise [`VERSION`] and add a step to [`Admin::migrate_from`]. Peers may still
//! run the release before, so a step must keep the functions that they call.
//!
//! A change that the release before can work with raises only [`REVISION`], so that an older node can
//! still be the writer during a rolling upgrade. The revision's scripts replace their objects, and may
//! run any number of times.

use super::LOCK;
use crate::Error;
use crate::home::Admin;

/// The version that this program uses. Quorate 0.2.0 stores none, which counts as version 0.
const VERSION: i32 = 3;
/// The revision of that version. Quorate 0.3.0 stores none, and ignores it.
const REVISION: i32 = 4;

/// The objects that version 2 adds or replaces.
const VERSION_2: [&str; 9] = [
    include_str!("columns.sql"),
    include_str!("commit_times.sql"),
    include_str!("twins.sql"),
    include_str!("code.sql"),
    include_str!("sequences.sql"),
    include_str!("agreements.sql"),
    include_str!("access.sql"),
    include_str!("obstacles.sql"),
    include_str!("rights.sql"),
];

/// The objects that version 3 adds or replaces, most of them for whole schemas.
const VERSION_3: [&str; 23] = [
    include_str!("plan.sql"),
    include_str!("names.sql"),
    include_str!("statements.sql"),
    include_str!("shapes.sql"),
    include_str!("misfits.sql"),
    include_str!("steps.sql"),
    include_str!("table_sql.sql"),
    include_str!("keys.sql"),
    include_str!("enrol.sql"),
    include_str!("follow.sql"),
    include_str!("resend.sql"),
    include_str!("waiting.sql"),
    include_str!("hold.sql"),
    include_str!("capture.sql"),
    include_str!("event_triggers.sql"),
    include_str!("older_triggers.sql"),
    include_str!("replay.sql"),
    include_str!("adopt.sql"),
    include_str!("offer.sql"),
    include_str!("roles.sql"),
    include_str!("join.sql"),
    include_str!("bulk.sql"),
    include_str!("grants.sql"),
];

/// The objects that have changed since Quorate 0.3.0.
const REVISED: [&str; 17] = [
    include_str!("keys.sql"),
    include_str!("misfits.sql"),
    include_str!("steps.sql"),
    include_str!("waiting.sql"),
    include_str!("hold.sql"),
    include_str!("capture.sql"),
    include_str!("replay.sql"),
    include_str!("table_sql.sql"),
    include_str!("large_objects.sql"),
    include_str!("roles.sql"),
    include_str!("join.sql"),
    include_str!("restore.sql"),
    include_str!("derived.sql"),
    include_str!("revision.sql"),
    include_str!("column_type.sql"),
    REPLICA_IDENTITIES,
    RENEW_TABLES,
];

const STORED_REVISION: &str =
    "SELECT coalesce(to_json(v) -> 'revision', '0') FROM quorate.schema_version v";

/// Gives the exchanged tables of older versions what new ones get.
const RENEW_TABLES: &str = "
    SELECT quorate.create_functions(e), quorate.record_columns(relid) FROM quorate.exchanged e;
    UPDATE quorate.exchanged e SET last_key_sql = quorate.last_key_sql(e) WHERE e.last_key_sql IS NULL;
    SELECT quorate.adapt(NULL), quorate.align_sequences(), quorate.record_obstacles()";

/// A user's publication `FOR ALL TABLES`, as Debezium creates it, includes Quorate's tables. PostgreSQL
/// then rejects updates of those without a replica identity.
const REPLICA_IDENTITIES: &str = "
    DO $$ DECLARE keyless regclass; BEGIN
        FOR keyless IN SELECT oid FROM pg_class c
            WHERE relnamespace = 'quorate'::regnamespace AND relkind = 'r' AND relreplident = 'd'
                AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisprimary)
        LOOP
            EXECUTE format('ALTER TABLE %s REPLICA IDENTITY FULL', keyless);
        END LOOP;
    END $$";

const VERSION_TABLE: &str = "
    CREATE TABLE quorate.schema_version AS SELECT 0 AS version;
    SELECT quorate.make_private('quorate.schema_version')";

impl Admin {
    /// Brings the objects to this program's version, in one transaction. Takes no lock if they have
    /// that version. After an error, the connection must be dropped or rolled back.
    ///
    /// # Errors
    /// [`Error::Refused`] if a newer Quorate has migrated them.
    pub(crate) async fn upgrade(&self) -> Result<(), Error> {
        if self.version().await? < VERSION || self.lacks_revision().await? {
            self.0.batch_execute("BEGIN").await?;
            self.lock_and_migrate().await?;
            self.0.batch_execute("COMMIT").await?;
        }
        Ok(())
    }

    /// Locks the list of exchanged tables, and takes the missing steps in the open transaction.
    pub(super) async fn lock_and_migrate(&self) -> Result<(), Error> {
        self.0.batch_execute(LOCK).await?;
        for version in self.version().await?..VERSION {
            self.migrate_from(version).await?;
            self.0.batch_execute(REPLICA_IDENTITIES).await?;
            let record = "UPDATE quorate.schema_version SET version = $1";
            self.0.execute(record, &[&(version + 1)]).await?;
        }
        if self.lacks_revision().await? {
            self.run_all(&REVISED).await?;
            let record = format!(
                "ALTER TABLE quorate.schema_version ADD IF NOT EXISTS revision int;
                 UPDATE quorate.schema_version SET revision = {REVISION}"
            );
            self.0.batch_execute(&record).await?;
        }
        Ok(())
    }

    async fn lacks_revision(&self) -> Result<bool, Error> {
        Ok(self.json::<i32>(STORED_REVISION, &[]).await? < REVISION)
    }

    async fn migrate_from(&self, version: i32) -> Result<(), Error> {
        match version {
            0 => {
                self.add_walks().await?;
                Ok(self.0.batch_execute(VERSION_TABLE).await?)
            }
            1 => self.run_all(&VERSION_2).await,
            2 => self.run_all(&VERSION_3).await,
            _ => Err(Error::Unreadable(format!("version {version} of the schema quorate"))),
        }
    }

    /// The stored version, unless it is newer than this program's.
    async fn version(&self) -> Result<i32, Error> {
        let is_absent = "SELECT to_json(to_regclass('quorate.schema_version') IS NULL)";
        if self.json(is_absent, &[]).await? {
            return Ok(0);
        }
        let version = self.json("SELECT version FROM quorate.schema_version", &[]).await?;
        if version > VERSION {
            return Err(Error::Refused(format!(
                "the schema quorate has version {version}, but Quorate {} reads versions up to \
                 {VERSION}: upgrade Quorate on all nodes of this cluster",
                env!("CARGO_PKG_VERSION")
            )));
        }
        Ok(version)
    }

    async fn run_all(&self, scripts: &[&str]) -> Result<(), Error> {
        for script in scripts {
            self.0.batch_execute(script).await?;
        }
        Ok(())
    }

    /// Databases of version 0 exist with and without these functions.
    async fn add_walks(&self) -> Result<(), Error> {
        if self.json("SELECT to_json(to_regproc('quorate.last_key') IS NULL)", &[]).await? {
            self.0.batch_execute(include_str!("walks.sql")).await?;
        }
        Ok(())
    }
}
