//! Quorate's objects in the database of a region, and the exchanged tables.

mod enrol;
mod table;
mod triggers;

pub(crate) use table::{Column, Key, Layout, Table, key_json};

use crate::Error;
use crate::home::Admin;

/// The publication of all exchanged tables.
pub(crate) const PUBLICATION: &str = "quorate_regions";

const OBJECTS: [&str; 5] = [
    include_str!("tables.sql"),
    include_str!("writes.sql"),
    include_str!("catalog.sql"),
    include_str!("peers.sql"),
    include_str!("upkeep.sql"),
];

const LOCK: &str = "LOCK quorate.exchanged IN EXCLUSIVE MODE";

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
            for objects in OBJECTS {
                self.0.batch_execute(objects).await?;
            }
        }
        self.0.batch_execute(LOCK).await?;
        self.add_walks().await
    }

    /// Creates the objects that an earlier version of Quorate did not create.
    pub(crate) async fn upgrade(&self) -> Result<(), Error> {
        self.0.batch_execute(&format!("BEGIN; {LOCK}")).await?;
        self.add_walks().await?;
        Ok(self.0.batch_execute("COMMIT").await?)
    }

    async fn add_walks(&self) -> Result<(), Error> {
        if self.json("SELECT to_json(to_regproc('quorate.last_key') IS NULL)", &[]).await? {
            self.0.batch_execute(include_str!("walks.sql")).await?;
        }
        let older = "SELECT to_json(ARRAY(
            SELECT quorate.describe(relid) FROM quorate.exchanged WHERE last_key_sql IS NULL))";
        for table in self.json::<Vec<Table>>(older, &[]).await? {
            let record = "UPDATE quorate.exchanged SET last_key_sql = $2 WHERE name = $1";
            self.0.execute(record, &[&table.name, &table.last_key()]).await?;
        }
        Ok(())
    }

    pub(crate) async fn is_installed(&self) -> Result<bool, Error> {
        let sql = "SELECT to_json(EXISTS (
            SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
                JOIN pg_roles r ON r.oid = nspowner
            WHERE nspname = 'quorate' AND relname = 'exchanged' AND rolsuper))";
        self.json(sql, &[]).await
    }
}
