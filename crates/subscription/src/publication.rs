//! Publishes tables without breaking their updates, and leaves them as they were afterwards.
//!
//! PostgreSQL rejects each update of a published table that lacks a replica identity, or whose row
//! filter names other columns. Such a table gets the identity `FULL` in the transaction that publishes
//! it. The publication's comment records the former identities.

use std::collections::{BTreeMap, BTreeSet};

use postgres_protocol::escape::escape_literal;
use quorate_sql::{Error, Session};

use crate::Table;
use crate::table::json;

const PUBLISHED: &str = "
    SELECT prrelid::regclass::text FROM pg_publication p JOIN pg_publication_rel ON prpubid = p.oid WHERE pubname = $1";

const FORMER_IDENTITIES: &str = "
    SELECT coalesce(obj_description(oid, 'pg_publication'), '{}')::json FROM pg_publication WHERE pubname = $1";

/// PostgreSQL rejects every update and delete of a table that has both the identity `FULL` and a
/// published column list. Versions before 15 have no `prattrs`.
const COLUMN_LISTS: &str = "
    SELECT format('table %1$s needs the replica identity FULL, and PostgreSQL would then reject its updates, \
            because publication %2$I names its columns: remove that column list, or use a primary key and no row filter',
        name, pubname)
    FROM json_array_elements_text($1::json) name, pg_publication p JOIN pg_publication_rel r ON prpubid = p.oid
    WHERE (pubupdate OR pubdelete) AND to_jsonb(r) ->> 'prattrs' IS NOT NULL
        AND (prrelid = name::regclass OR prrelid IN (SELECT pg_partition_ancestors(name::regclass)))";

type Identities = BTreeMap<String, String>;

/// Those of the tables that a publication lacks.
///
/// # Errors
/// Any [`Error`].
pub async fn unpublished<'a>(
    db: &Session,
    name: &str,
    tables: &'a [Table],
) -> Result<Vec<&'a Table>, Error> {
    let published = BTreeSet::<String>::from_iter(db.list(PUBLISHED, &[name]).await?);
    Ok(tables.iter().filter(|table| !published.contains(&table.name)).collect())
}

/// The tables whose updates would fail once they are published, each with the reason.
pub async fn obstacles(db: &Session, tables: &[Table]) -> Result<Vec<String>, Error> {
    let changed = tables.iter().filter(|table| !table.has_identity);
    let names: Vec<_> = changed.map(|table| &table.name).collect();
    db.list(COLUMN_LISTS, &[&json(&names)]).await
}

/// Creates a publication unless it exists, and adds the tables that it lacks. Its name needs no quotes.
///
/// # Errors
/// [`Error::Refused`] if that would break a table's updates, or any other [`Error`].
pub async fn publish(db: &Session, name: &str, tables: &[Table]) -> Result<(), Error> {
    let found = obstacles(db, tables).await?;
    if !found.is_empty() {
        return Err(Error::Refused(format!("on {}, {}", db.server.name, found.join("; "))));
    }
    let known: Option<Identities> = db.value(FORMER_IDENTITIES, &[name]).await?;
    if known.is_none() {
        db.batch(&format!("CREATE PUBLICATION {name}")).await?;
    }
    let mut former = known.unwrap_or_default();
    for table in unpublished(db, name, tables).await? {
        let mut sql = String::new();
        if !table.has_identity {
            former.insert(table.name.clone(), table.identity.clone());
            sql = format!(
                "ALTER TABLE ONLY {} REPLICA IDENTITY FULL; COMMENT ON PUBLICATION {name} IS {};",
                table.name,
                escape_literal(&json(&former))
            );
        }
        db.lock_briefly(
            &table.name,
            &format!("{sql} ALTER PUBLICATION {name} ADD {}", clause(table)),
        )
        .await?;
    }
    Ok(())
}

/// A table as `CREATE PUBLICATION` names it.
pub fn clause(table: &Table) -> String {
    match &table.filter {
        Some(filter) => format!("TABLE ONLY {} WHERE ({filter})", table.name),
        None => format!("TABLE ONLY {}", table.name),
    }
}

/// Drops a publication if it exists. A table gets its former identity back, unless another
/// publication may rely on the present one. None can if the schema has been frozen since `publish`.
///
/// # Errors
/// Any [`Error`].
pub async fn withdraw(db: &Session, name: &str, is_frozen: bool) -> Result<(), Error> {
    let former: Option<Identities> = db.value(FORMER_IDENTITIES, &[name]).await?;
    let is_restored = "
        SELECT coalesce(bool_or(pubname = $1) AND (bool_and(pubname = $1) OR $3::boolean), false)
        FROM pg_publication_tables WHERE format('%I.%I', schemaname, tablename) = $2";
    for (table, identity) in former.unwrap_or_default() {
        if db.value(is_restored, &[name, &table, &is_frozen.to_string()]).await? {
            let restore = format!(
                "ALTER TABLE ONLY {table} REPLICA IDENTITY {identity}; ALTER PUBLICATION {name} DROP TABLE ONLY {table}"
            );
            db.lock_briefly(&table, &restore).await?;
        }
    }
    db.batch(&format!("DROP PUBLICATION IF EXISTS {name}")).await
}
