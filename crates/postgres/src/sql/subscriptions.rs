//! Reads and changes the subscriptions of all databases.

use quorate_core::gateway::SynchronousCommit;

use super::{Admin, Pool, is_true, need};
use crate::base::Error;

/// A name has the encoding of the database in which it was given, so names travel as bytes.
const SUBSCRIPTIONS: &str = "
    SELECT s.oid, encode(namesend(subname), 'hex'), encode(namesend(datname), 'hex'), subsynccommit,
        subenabled OR EXISTS (SELECT FROM pg_stat_subscription WHERE subid = s.oid AND pid IS NOT NULL)
    FROM pg_subscription s JOIN pg_database d ON d.oid = subdbid ORDER BY 3, 2";

/// Only superusers may read this `xmin`.
const OUTDATED: &str = "
    SELECT s.oid FROM pg_subscription s JOIN pg_stat_subscription w ON subid = s.oid JOIN pg_stat_activity USING (pid)
    WHERE w.relid IS NULL AND age(s.xmin) BETWEEN 0 AND age(backend_xid)";

/// `ALTER SUBSCRIPTION` changes the same columns, but needs a connection to each database, which may
/// allow none, and runs its event triggers.
const DETACH: &str = "
    BEGIN READ WRITE; UPDATE pg_subscription SET subenabled = false, subslotname = NULL; COMMIT";

/// A row of `pg_subscription`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subscription {
    /// Its OID.
    pub oid: u32,
    /// Its name, without quotes.
    pub name: String,
    /// The name of its database.
    pub database: String,
    /// How far each of its commits must come before it confirms the transaction to its publisher.
    pub synchronous_commit: SynchronousCommit,
    /// Whether it is enabled, or a worker of it has not ended yet.
    pub is_active: bool,
}

impl Admin {
    /// The subscriptions of all databases.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`].
    pub async fn subscriptions(&self) -> Result<Vec<Subscription>, Error> {
        let rows = self.questions.ask("list its subscriptions", SUBSCRIPTIONS).await?.rows;
        let read = |row: &tokio_postgres::SimpleQueryRow| {
            let setting = row.get(3).and_then(SynchronousCommit::from_setting);
            Ok(Subscription {
                oid: need(row, 0, "a subscription's OID")?,
                name: from_hex(row.get(1).unwrap_or_default()),
                database: from_hex(row.get(2).unwrap_or_default()),
                synchronous_commit: setting.unwrap_or(SynchronousCommit::Off),
                is_active: is_true(row, 4),
            })
        };
        rows.iter().map(read).collect()
    }

    /// Disables all subscriptions of a restored server that runs none, and removes their slots' names.
    /// `DROP SUBSCRIPTION` then leaves the publisher's slot alone.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`].
    pub async fn detach_subscriptions(&self) -> Result<(), Error> {
        self.superuser().await.ask("detach its subscriptions", DETACH).await.map(drop)
    }

    /// The OIDs of the subscriptions that apply a transaction which began before their last change.
    /// A worker reads its settings only between two transactions.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`].
    pub async fn outdated_subscriptions(&self) -> Result<Vec<u32>, Error> {
        let pool = Pool::superuser(&self.options, &self.superuser);
        let rows = pool.ask("list its subscriptions' transactions", OUTDATED).await?.rows;
        rows.iter().map(|row| need(row, 0, "a subscription's OID")).collect()
    }
}

pub(super) fn from_hex(digits: &str) -> String {
    let byte = |at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
    let bytes: Vec<u8> = (0..digits.len()).step_by(2).filter_map(byte).collect();
    String::from_utf8_lossy(&bytes).into_owned()
}
