//! Quorate's objects in the database of a region, and the exchanged tables.

pub(crate) mod dissolve;
mod enrol;
mod functions;
mod migrations;
mod table;
pub(crate) mod types;
mod whole;

pub(crate) use table::{Column, Key, Layout, Table, key_json};
pub(crate) use whole::stored_rule;

use crate::Error;
use crate::home::Admin;

/// The publication of all exchanged tables.
pub(crate) const PUBLICATION: &str = "quorate_regions";

/// The query for the database's encoding.
pub(crate) const ENCODING: &str = "SELECT to_json(current_setting('server_encoding'))";

const LOCK: &str = "LOCK quorate.exchanged IN EXCLUSIVE MODE";

/// A definition as every version of PostgreSQL writes it. Each quotes its own keywords, and only some
/// give the type `json` its schema.
pub(crate) fn plain_names(definition: &str) -> String {
    definition.replace('"', "").replace("pg_catalog.", "")
}

impl Admin {
    /// Begins a transaction that may change the exchanged tables. Creates Quorate's objects unless
    /// they exist. After an error, the connection must be dropped or rolled back.
    pub(crate) async fn begin_change(&self) -> Result<(), Error> {
        self.0.batch_execute("BEGIN").await?;
        if !self.is_installed().await? {
            let owner =
                "SELECT to_json(nspowner::regrole) FROM pg_namespace WHERE nspname = 'quorate'";
            if let Some(owner) = self.json::<Option<String>>(owner, &[]).await? {
                return Err(Error::Refused(format!(
                    "role {owner} owns a schema quorate in this database, and regions need that \
                     name: use another database, or rename the schema"
                )));
            }
            self.install().await?;
        }
        self.lock_and_migrate().await
    }

    /// Rolls back a change that was only a check, and flushes the rollback to disk.
    ///
    /// A restart often follows at once. If it lost the rollback, recovery would create Quorate's unlogged
    /// relations beside their leftover files, and PostgreSQL's promotion would fail with "File exists".
    pub(crate) async fn undo_change(&self) -> Result<(), Error> {
        self.0.batch_execute("ROLLBACK").await?;
        // Only a commit that has written WAL flushes. Large objects reach no trigger and no stream.
        let flush = "SET LOCAL synchronous_commit = local; SELECT lo_unlink(lo_create(0))";
        Ok(self.0.batch_execute(flush).await?)
    }

    pub(crate) async fn is_installed(&self) -> Result<bool, Error> {
        let sql = "SELECT to_json(EXISTS (
            SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
                JOIN pg_roles r ON r.oid = nspowner
            WHERE nspname = 'quorate' AND relname = 'exchanged' AND rolsuper))";
        self.json(sql, &[]).await
    }
}
