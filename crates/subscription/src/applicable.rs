//! Finds the definitions that would stop a subscription's worker, or make it apply a change wrongly.

use quorate_sql::{Error, Session};
use tokio_postgres::error::SqlState;

use crate::table::{USERS, each, json};
use crate::{Table, publication};

const TRIGGERS: &str = "
    SELECT format('trigger %I of table %s would also fire for each copied change: make it an ordinary one with ENABLE TRIGGER',
        tgname, tgrelid::regclass) FROM pg_trigger WHERE tgenabled IN ('A', 'R') AND $1::jsonb ? tgrelid::regclass::text";

/// A worker builds its rows without `tableoid`, which is column -6. A generated column would get
/// another value, and a check could fail.
const TABLE_OID: &str = "
    SELECT DISTINCT format('table %s uses tableoid in a generated column or a check, and a subscription gives it another value: drop that expression',
        relid::regclass)
    FROM (SELECT adrelid, adbin FROM pg_attrdef UNION ALL SELECT conrelid, conbin FROM pg_constraint) e (relid, tree)
    WHERE tree::text ~ ':varattno -6 ' AND $1::jsonb ? relid::regclass::text";

/// A worker has an empty `search_path`. This reads the functions of checks, indexes and generated
/// columns for a user's name without its schema. Calling them would run their code with our rights.
const SEARCH_PATH: &str = r"
    , tables AS (SELECT oid FROM pg_class WHERE $1::jsonb ? oid::regclass::text),
    users (classid, objid) AS (
        SELECT tableoid, oid FROM pg_constraint WHERE conrelid IN (TABLE tables)
            OR contypid <> 0 AND contypid IN (SELECT atttypid FROM pg_attribute WHERE attrelid IN (TABLE tables))
        UNION ALL SELECT 'pg_class'::regclass, indexrelid FROM pg_index WHERE indrelid IN (TABLE tables)
        UNION ALL SELECT d.tableoid, d.oid FROM pg_attrdef d JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum)
            WHERE attgenerated <> '' AND adrelid IN (TABLE tables)
        UNION ALL SELECT tableoid, oid FROM pg_rewrite WHERE ev_class IN (TABLE tables) AND ev_type = '1'),
    named (kind, name, schema) AS (
        SELECT 1, relname, relnamespace FROM pg_class UNION ALL SELECT 2, typname, typnamespace FROM pg_type
        UNION ALL SELECT 3, proname, pronamespace FROM pg_proc)
    SELECT format('function %1$s names %2$I without its schema, and would run with an empty search_path: run ALTER FUNCTION %1$s SET search_path = %3$s',
        p.oid::regprocedure, min(name::text), string_agg(DISTINCT schema::regnamespace::text, ', '))
    FROM pg_proc p, regexp_matches(lower(prosrc), '\m(?:from|join)\s+(\w+)\M(?!\s*[.(])|::\s*(\w+)\M(?!\.)|(?<![.\w])(\w+)\s*\(', 'g') found, named
    WHERE p.oid IN (SELECT refobjid FROM pg_depend JOIN users USING (classid, objid)
            WHERE refclassid = 'pg_proc'::regclass AND (classid = 'pg_class'::regclass OR NOT $2::boolean))
        AND coalesce(proconfig::text, '') !~ 'search_path=' AND schema IN (TABLE schemas)
        AND name = coalesce(found[1], found[2], found[3]) AND found[kind] IS NOT NULL
        AND (kind, name) NOT IN (SELECT kind, name FROM named WHERE schema = 'pg_catalog'::regnamespace)
        AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (p.tableoid, p.oid, 'e'))
    GROUP BY p.oid";

/// The filled materialized views, and the plain views that they read.
const REFRESHED: &str = "
    WITH RECURSIVE read (oid) AS (
        SELECT oid FROM pg_class WHERE relkind = 'm' AND relispopulated
        UNION SELECT c.oid FROM read JOIN pg_rewrite r ON ev_class = read.oid AND ev_type = '1'
            JOIN pg_depend ON (classid, objid) = (r.tableoid, r.oid)
            JOIN pg_class c ON (c.tableoid, c.oid, relkind) = (refclassid, refobjid, 'v'))
    SELECT oid::regclass::text FROM read";

const VERSION: &str = "current_setting('server_version_num')::int";

/// From version 16 on, a worker may search such an index, with NULL for the column that it did not get.
const INDEXED_GENERATED: &str = "
    SELECT DISTINCT indrelid::regclass::text FROM pg_index JOIN pg_attribute ON attrelid = indrelid AND attnum = ANY (indkey[1:])
    WHERE attgenerated <> ''";

const NOT_VALID: &str = "
    SELECT format('the copy would reject old rows that violate check %1$I: run ALTER TABLE %2$s VALIDATE CONSTRAINT %1$I, or drop it until the copy is finished',
        conname, conrelid::regclass)
    FROM pg_constraint c WHERE contype IN ('c', 'n') AND NOT convalidated AND $1::jsonb ? conrelid::regclass::text
        AND to_jsonb(c) ->> 'conenforced' IS DISTINCT FROM 'false'";

/// What keeps a subscription from carrying the changes of these tables, apart from [`functions`].
/// `other_version` is the `server_version_num` of the stream's other side.
///
/// # Errors
/// Any [`Error`].
pub async fn changes(
    db: &Session,
    other_version: u32,
    tables: &[Table],
) -> Result<Vec<String>, Error> {
    let names = json(&Table::names(tables));
    let mut found: Vec<String> = db.list(TRIGGERS, &[&names]).await?;
    found.extend(db.list::<String>(TABLE_OID, &[&names]).await?);
    found.extend(publication::obstacles(db, tables).await?);
    let both_skip = [db.value(VERSION, &[]).await?, other_version].into_iter().all(skips_generated);
    let indexed: Vec<String> = db.list(INDEXED_GENERATED, &[]).await?;
    for table in tables {
        let is_whole_row = !table.has_identity || table.identity == "FULL";
        let all_count = is_whole_row && (!both_skip || indexed.contains(&table.name));
        let mut identity = table.columns.iter().filter(|column| all_count || column.is_key);
        if let Some(column) = identity.find(|column| column.is_generated) {
            found.push(format!(
                "the generated column {} would identify the rows of table {}, which a subscription cannot \
                 do: use a primary key without it, the default replica identity, and no row filter",
                column.name, table.name
            ));
        }
        found.extend(without_equality(db, table).await);
    }
    Ok(found)
}

/// Whether a version leaves generated columns out when a whole row is the identity. Before May 2023 a
/// subscriber missed such rows, and from 18 on a publisher rejects their updates.
fn skips_generated(version: u32) -> bool {
    matches!(
        (version / 10_000, version % 10_000),
        (12, 15..) | (13, 11..) | (14, 8..) | (15, 3..) | (16 | 17, _)
    )
}

/// The same with those functions, and what keeps it from loading the present rows.
///
/// # Errors
/// Any [`Error`].
pub async fn rows_and_changes(
    db: &Session,
    target: &Session,
    tables: &[Table],
) -> Result<Vec<String>, Error> {
    let mut found = changes(db, target.value(VERSION, &[]).await?, tables).await?;
    found.extend(functions(db, tables).await?);
    found.extend(db.list::<String>(NOT_VALID, &[&json(&Table::names(tables))]).await?);
    Ok(found)
}

/// The functions of these tables that would fail in a subscription's worker.
///
/// # Errors
/// Any [`Error`].
pub async fn functions(db: &Session, tables: &[Table]) -> Result<Vec<String>, Error> {
    relying_on_search_path(db, &Table::names(tables), false).await
}

/// Only those of indexes, which also fail when `vacuumdb` collects statistics.
///
/// # Errors
/// Any [`Error`].
pub async fn functions_of_indexes(db: &Session, tables: &[Table]) -> Result<Vec<String>, Error> {
    relying_on_search_path(db, &Table::names(tables), true).await
}

/// The functions that would fail in a refresh with an empty `search_path`.
pub async fn views(db: &Session) -> Result<Vec<String>, Error> {
    relying_on_search_path(db, &db.list(REFRESHED, &[]).await?, false).await
}

async fn relying_on_search_path(
    db: &Session,
    relations: &[String],
    only_indexes: bool,
) -> Result<Vec<String>, Error> {
    let sql =
        format!("WITH schemas AS (SELECT oid FROM pg_namespace n WHERE {USERS}) {SEARCH_PATH}");
    db.list(&sql, &[&json(relations), &only_indexes.to_string()]).await
}

/// Without a key, a worker finds a row by comparing all its columns. Other checks report missing rights.
async fn without_equality(db: &Session, table: &Table) -> Option<String> {
    if table.key().next().is_some() {
        return None;
    }
    let name = &table.name;
    let columns = each(table.stored(), |_, column| column.name.clone());
    match db.parse(&format!("SELECT DISTINCT {columns} FROM ONLY {name}")).await {
        Err(Error::Sql { code: SqlState::UNDEFINED_FUNCTION, message, .. }) => Some(format!(
            "a subscription could not find the rows of table {name} ({message}): give it a primary key"
        )),
        Ok(()) | Err(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_some_versions_carry_generated_columns_without_a_key() {
        let versions = [140_007, 140_008, 150_002, 150_003, 170_000, 180_000];
        assert_eq!(versions.map(skips_generated), [false, true, false, true, true, false]);
    }
}
