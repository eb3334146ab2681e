//! Rejects each `TRUNCATE` that would stop a stream for good.
//!
//! A target truncates exactly the published tables that the source has truncated, and fails if another
//! of its tables has a foreign key to one of them. That table may be partitioned or unlogged, and so
//! not published. Or it is no part of the copy, or the source lacks its foreign key.

use std::collections::{BTreeMap, BTreeSet};

use postgres_protocol::escape::escape_literal;
use quorate_core::because::list;
use quorate_sql::{Error, Session};

use crate::Table;

const FOREIGN_KEYS: &str = "
    SELECT json_build_array(confrelid::regclass::text, conrelid::regclass::text) FROM pg_constraint
    WHERE contype = 'f' AND conrelid <> confrelid";

const GUARDED: &str = "SELECT tgrelid::regclass::text FROM pg_trigger WHERE tgname = $1";

const REJECT: &str = "
    RETURNS trigger LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
    BEGIN
        RAISE object_not_in_prerequisite_state USING HINT = 'Use DELETE until the upgrade or copy is finished.',
            MESSAGE = format('a subscription cannot repeat a TRUNCATE of %s, because of a foreign key of %s', TG_RELID::regclass, TG_ARGV[0]);
    END $$";

/// The tables whose `TRUNCATE` the target would reject, each with a table that refers to it.
async fn affected(
    source: &Session,
    target: &Session,
    tables: &[Table],
) -> Result<BTreeMap<String, String>, Error> {
    let published = BTreeSet::from_iter(Table::names(tables));
    let ours = BTreeSet::<(String, String)>::from_iter(source.list(FOREIGN_KEYS, &[]).await?);
    let mut theirs: Vec<(String, String)> = target.list(FOREIGN_KEYS, &[]).await?;
    theirs.retain(|key| {
        let (referenced, referring) = key;
        published.contains(referenced) && !(published.contains(referring) && ours.contains(key))
    });
    Ok(theirs.into_iter().collect())
}

/// A note that names those tables.
///
/// # Errors
/// Any [`Error`].
pub async fn note(
    source: &Session,
    target: &Session,
    tables: &[Table],
) -> Result<Option<String>, Error> {
    let found = affected(source, target, tables).await?;
    Ok((!found.is_empty()).then(|| {
        format!(
            "while the stream runs, {} rejects TRUNCATE of {}, which foreign keys would keep a \
             subscription from repeating: use DELETE",
            source.server.name,
            list(found.keys())
        )
    }))
}

/// Lets the source reject `TRUNCATE` of those tables. `name` is that of the triggers, and of the schema
/// for their function. It needs no quotes.
///
/// # Errors
/// Any [`Error`].
pub async fn guard(
    source: &Session,
    target: &Session,
    name: &str,
    tables: &[Table],
) -> Result<(), Error> {
    let mut found = affected(source, target, tables).await?;
    for table in source.list::<String>(GUARDED, &[name]).await? {
        found.remove(&table);
    }
    for (table, referring) in found {
        let sql = format!(
            "CREATE SCHEMA IF NOT EXISTS {name}; CREATE OR REPLACE FUNCTION {name}.reject_truncate() {REJECT};
             CREATE TRIGGER {name} BEFORE TRUNCATE ON {table} EXECUTE FUNCTION {name}.reject_truncate({})",
            escape_literal(&referring)
        );
        source.lock_briefly(&table, &sql).await?;
    }
    Ok(())
}

/// Removes the triggers, table by table. The schema stays.
///
/// # Errors
/// Any [`Error`].
pub async fn allow(db: &Session, name: &str) -> Result<(), Error> {
    for table in db.list::<String>(GUARDED, &[name]).await? {
        db.lock_briefly(&table, &format!("DROP TRIGGER {name} ON {table}")).await?;
    }
    Ok(())
}
