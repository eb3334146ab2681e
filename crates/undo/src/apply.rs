//! Reverses a [`Difference`] on the writer, in one transaction.
//!
//! The effects of triggers and cascades are in the difference already, so the session has
//! `session_replication_role = replica`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use quorate_sql::{OwnerSession, Session};

use crate::foreign_keys::{self, ForeignKey};
use crate::limits::{
    ATTEMPTS_MAX, BLOCKED_MAX, CHUNK_BYTES, LOCK_PAUSE, LOCK_WAIT, LOCKED_ATTEMPTS_MAX,
};
use crate::report::{self, TableReport};
use crate::reverse::{self, changes};
use crate::table::{Table, join};
use crate::{Difference, Error};

const STAGING: &str = r#"
    CREATE TEMP TABLE quorate_images (step int, is_old boolean, image text[] COLLATE "C");
    CREATE TEMP TABLE quorate_keys (n bigint, key text[])"#;

/// Why this server's WAL may lack a part of a transaction, or of the writes that conflict with it.
const SHARED: &str = "
    SELECT 'the database has shards' FROM pg_extension WHERE extname = 'citus'
    UNION ALL SELECT 'the database belongs to a region' FROM pg_publication WHERE pubname = 'quorate_regions'";

/// An undo whose changes are on the writer, in temporary tables.
pub struct Undo<'a> {
    db: &'a Session,
    ids: Vec<u32>,
    tables: Vec<(Table, Vec<ForeignKey>)>,
    /// Of those tables, and of the others of their foreign keys, by name.
    owners: BTreeMap<String, OwnerSession<'a>>,
}

/// The changes that would break a foreign key: their table's index, the reason, and their numbers.
type Blocked = Vec<(usize, String, Vec<i64>)>;

impl<'a> Undo<'a> {
    /// Changes no table yet. `db` is a superuser's session in the difference's database.
    ///
    /// # Errors
    /// [`Error::Refused`] with all tables whose changes cannot be reversed exactly.
    pub async fn stage(db: &'a Session, difference: &Difference) -> Result<Self, Error> {
        let mut this =
            Self { db, ids: difference.ids.clone(), tables: Vec::new(), owners: BTreeMap::new() };
        let mut obstacles: Vec<String> = db.list(SHARED, &[]).await?;
        for then in difference.tables.values() {
            let now = Table::of(db, then.oid).await?;
            obstacles.extend(obstacles_of(then, now.as_ref()));
            let keys = db.list(foreign_keys::QUERY, &[&then.oid.to_string()]).await?;
            this.tables.extend(now.map(|now| (now, keys)));
        }
        Error::unless_empty(obstacles)?;
        db.batch(STAGING).await?;
        for (table, keys) in &this.tables {
            load(db, &difference.file(table.oid)).await?;
            db.batch(&reverse::pair(table)).await?;
            for name in keys.iter().map(|key| &key.other).chain([&table.name]) {
                if !this.owners.contains_key(name) {
                    this.owners.insert(name.clone(), db.also_as_owner_of(name).await?);
                }
            }
        }
        Ok(this)
    }

    /// Reverses all changes that meet no conflict, in a transaction that stays open. Call [`Self::commit`]
    /// or [`Self::roll_back`] next. `waits` is called each time that another transaction is in the way.
    ///
    /// # Errors
    /// Any [`Error`]. The session is then of no more use.
    pub async fn attempt(&self, waits: &dyn Fn()) -> Result<Vec<TableReport>, Error> {
        let mut blocked = Blocked::new();
        for _ in 0..ATTEMPTS_MAX {
            let more = Box::pin(self.reverse_between_locks(&blocked, waits)).await?;
            if more.is_empty() {
                return self.reports().await;
            }
            blocked.extend(more);
            self.roll_back().await?;
            if blocked.iter().map(|(.., numbers)| numbers.len()).sum::<usize>() > BLOCKED_MAX {
                return Err(Error::refused(format!(
                    "over {BLOCKED_MAX} rows would break a foreign key"
                )));
            }
        }
        Err(Error::refused(format!("{ATTEMPTS_MAX} attempts have broken foreign keys")))
    }

    /// Gives the attempt up.
    ///
    /// # Errors
    /// [`Error::Sql`].
    pub async fn roll_back(&self) -> Result<(), Error> {
        Ok(self.db.batch("ROLLBACK").await?)
    }

    /// Writes the old and new rows to a new file that only this user can read. Returns the ID of the
    /// attempt's transaction.
    ///
    /// # Errors
    /// [`Error::Sql`], [`Error::File`].
    pub async fn save(&self, path: &Path) -> Result<u64, Error> {
        report::save(self.db, self.tables.iter().map(|(table, _)| table), &self.ids, path).await?;
        Ok(self.db.value("txid_current()", &[]).await?)
    }

    /// Commits the attempt.
    ///
    /// # Errors
    /// [`Error::Sql`]. The outcome is unknown if the connection was lost.
    pub async fn commit(&self) -> Result<(), Error> {
        Ok(self.db.batch("COMMIT").await?)
    }

    async fn reverse_between_locks(
        &self,
        blocked: &Blocked,
        waits: &dyn Fn(),
    ) -> Result<Blocked, Error> {
        for _ in 0..LOCKED_ATTEMPTS_MAX {
            match Box::pin(self.reverse(blocked)).await {
                Err(Error::Sql(error)) if error.is_busy() => self.roll_back().await?,
                result => return result,
            }
            waits();
            tokio::time::sleep(LOCK_PAUSE).await;
        }
        Err(Error::Locked)
    }

    /// Returns further changes that must be skipped.
    async fn reverse(&self, blocked: &Blocked) -> Result<Blocked, Error> {
        self.db
            .batch(&format!("BEGIN; SET LOCAL lock_timeout = {}", LOCK_WAIT.as_millis()))
            .await?;
        for (index, reason, numbers) in blocked {
            let table = changes(&self.tables[*index].0);
            let numbers = format!("{{{}}}", join(numbers.iter().map(i64::to_string), ","));
            let sql = format!("UPDATE {table} SET result = $1 WHERE n = ANY ($2::bigint[])");
            self.db.run(&sql, &[reason, &numbers]).await?;
        }
        for (table, _) in &self.tables {
            let session = &self.owners[&table.name];
            session.write(&reverse::statement(table, session.owner()), "").await?;
        }
        let mut more = Blocked::new();
        for (index, (table, keys)) in self.tables.iter().enumerate() {
            for key in keys {
                let numbers = self.breaking(table, key).await?;
                more.extend((!numbers.is_empty()).then(|| (index, key.reason(), numbers)));
            }
        }
        Ok(more)
    }

    /// The numbers of the changes that break a foreign key.
    async fn breaking(&self, table: &Table, key: &ForeignKey) -> Result<Vec<i64>, Error> {
        let (own, other) = (&self.owners[&table.name], &self.owners[&key.other]);
        let roles = format!("{}, {}", table.owner, key.other_owner);
        let rights = "SELECT, INSERT, DELETE ON pg_temp.quorate_keys";
        self.db.batch(&format!("GRANT {rights} TO {roles}")).await?;
        own.write(&key.collect(table, own.owner()), "").await?;
        if self.db.value("EXISTS (TABLE pg_temp.quorate_keys)", &[]).await? {
            self.db.batch("ANALYZE pg_temp.quorate_keys").await?;
            other.write(&key.acquit(table, other.owner()), "").await?;
        }
        let left = format!("SELECT n FROM pg_temp.quorate_keys LIMIT {}", BLOCKED_MAX + 1);
        let numbers = self.db.list(&left, &[]).await?;
        self.db
            .batch(&format!("DELETE FROM pg_temp.quorate_keys; REVOKE {rights} FROM {roles}"))
            .await?;
        Ok(numbers)
    }

    async fn reports(&self) -> Result<Vec<TableReport>, Error> {
        let mut reports = Vec::new();
        for (table, _) in &self.tables {
            reports.push(report::of(self.db, table).await?);
        }
        Ok(reports)
    }
}

/// Why the changes of a table cannot be reversed exactly.
fn obstacles_of(then: &Table, now: Option<&Table>) -> Vec<String> {
    let name = &then.name;
    let Some(now) = now else { return vec![format!("{name} has been dropped since")] };
    let mut all: Vec<_> = now.hindrances.iter().map(|why| format!("in {name}, {why}")).collect();
    if now.kind != 'r' {
        all.push(format!("{name} is a materialized view"));
    } else if then.key.is_empty() {
        all.push(format!("{name} has no primary key"));
    } else if now.columns != then.columns || now.key != then.key {
        all.push(format!("the columns or the key of {name} have changed since"));
    }
    all
}

async fn load(db: &Session, path: &Path) -> Result<(), Error> {
    let file = File::open(path).map_err(Error::file(path))?;
    let next = || {
        let mut chunk = Vec::new();
        (&file).take(CHUNK_BYTES).read_to_end(&mut chunk).map_err(Error::file(path))?;
        Ok(chunk)
    };
    db.copy_in("COPY pg_temp.quorate_images FROM STDIN", next).await
}
