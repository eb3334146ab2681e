//! Keeps applications from writing the tables on the side that follows.
//!
//! All triggers call one function, so replacing it opens or closes all tables at one moment. The
//! subscription's worker fires no such trigger. The fence's schema and triggers share one name, which
//! needs no quotes.

use std::collections::BTreeSet;

use postgres_protocol::escape::escape_literal;
use quorate_sql::{Error, Session};
use quorate_subscription::Table;

const FENCED: &str =
    "SELECT tgrelid::regclass::text FROM pg_trigger WHERE tgname = $1 || '_truncate'";

/// The trigger's argument is the table's row filter. Other rows stay free.
const CLOSED: &str = "
    DECLARE
        is_copied boolean := true;
    BEGIN
        IF TG_NARGS > 0 THEN
            EXECUTE format('SELECT bool_or(%s) FROM (SELECT ($1::%2$s).* WHERE $3 <> ''INSERT''
                UNION ALL SELECT ($2::%2$s).* WHERE $3 <> ''DELETE'') %3$I', TG_ARGV[0], TG_RELID::regclass, TG_TABLE_NAME)
            INTO is_copied USING OLD, NEW, TG_OP;
        END IF;
        IF is_copied THEN
            RAISE read_only_sql_transaction
            USING MESSAGE = format('table %s takes no writes here: it is a copy', TG_RELID::regclass), HINT = ";

const OPEN: &str = "BEGIN RETURN NULL; END";

/// Gives the tables their triggers. A new fence is open.
pub(crate) async fn build(db: &Session, name: &str, tables: &[Table]) -> Result<(), Error> {
    if !exists(db, name).await? {
        db.batch(&creation(name)).await?;
    }
    let fenced = BTreeSet::from_iter(self::tables(db, name).await?);
    for Table { name: table, filter, .. } in tables.iter().filter(|it| !fenced.contains(&it.name)) {
        let filter = filter.as_deref().map(escape_literal).unwrap_or_default();
        let triggers = format!(
            "CREATE TRIGGER {name} AFTER INSERT OR UPDATE OR DELETE ON {table} FOR EACH ROW EXECUTE FUNCTION {name}.fence({filter});
             CREATE TRIGGER {name}_truncate BEFORE TRUNCATE ON {table} EXECUTE FUNCTION {name}.fence()"
        );
        db.lock_briefly(table, &triggers).await?;
    }
    Ok(())
}

/// Rejects further writes with the address of the side that takes them, and waits for running ones.
pub(crate) async fn close(db: &Session, name: &str, address: &str) -> Result<(), Error> {
    let hint = escape_literal(&format!("Send writes to {address}."));
    db.batch(&function(name, &format!("{CLOSED}{hint}; END IF; RETURN NULL; END"))).await?;
    // Whoever locks a table from now on also learns of the new function.
    let written = format!(
        "{FENCED} AND tgrelid IN (SELECT relation FROM pg_locks WHERE mode IN ('RowExclusiveLock', 'AccessExclusiveLock'))"
    );
    for table in db.list::<String>(&written, &[name]).await? {
        db.lock_briefly(&table, &format!("LOCK ONLY {table} IN SHARE MODE")).await?;
    }
    Ok(())
}

/// Lets applications write, if there is a fence.
pub(crate) async fn open(db: &Session, name: &str) -> Result<(), Error> {
    if exists(db, name).await? {
        db.batch(&function(name, OPEN)).await?;
    }
    Ok(())
}

/// Removes the fence, table by table.
pub(crate) async fn remove(db: &Session, name: &str) -> Result<(), Error> {
    open(db, name).await?;
    for table in tables(db, name).await? {
        let drop = format!(
            "DROP TRIGGER IF EXISTS {name} ON {table}; DROP TRIGGER {name}_truncate ON {table}"
        );
        db.lock_briefly(&table, &drop).await?;
    }
    db.batch(&format!("DROP SCHEMA IF EXISTS {name} CASCADE")).await
}

/// Whether a database has the fence's schema.
pub(crate) async fn exists(db: &Session, name: &str) -> Result<bool, Error> {
    db.value("to_regnamespace($1) IS NOT NULL", &[name]).await
}

/// The statements that create an open fence without tables.
pub(crate) fn creation(name: &str) -> String {
    format!("CREATE SCHEMA {name}; {}", function(name, OPEN))
}

/// The tables that have a fence's triggers.
pub(crate) async fn tables(db: &Session, name: &str) -> Result<Vec<String>, Error> {
    db.list(FENCED, &[name]).await
}

/// The statement that gives a fence's function this body.
pub(crate) fn function(name: &str, body: &str) -> String {
    format!(
        "CREATE OR REPLACE FUNCTION {name}.fence() RETURNS trigger LANGUAGE plpgsql
         SET search_path = pg_catalog, pg_temp SET TimeZone = UTC SET DateStyle = ISO AS {}",
        escape_literal(body)
    )
}
