//! The work that a target does once it has the rows: it builds indexes, and collects statistics.
//!
//! One build is quicker than an insert for each row. And an index such as IVFFlat takes its structure
//! from the rows that it is built with: built without any, it misses most neighbours.
//!
//! The steps wait in a table of the target, and each is removed by the transaction that does it.

use std::collections::BTreeSet;

use postgres_protocol::escape::escape_literal;
use quorate_logical::definitions::without_psql;
use quorate_logical::dump::{self, Entry};
use quorate_sql::{Error, Session};

use crate::Table;
use crate::subscription::{Subscription, disable};
use crate::table::json;

/// What `pg_restore` may write after an object, for the next one.
const FOR_THE_NEXT: &str = "\n\nSET default_table_access_method = ";

/// For tables that have no rows yet. PostgreSQL's own kinds of indexes are as good as after a build.
const OF_TABLES: &str = "
    WITH tables (id) AS (SELECT it::regclass FROM json_array_elements_text($1::json) it)
    SELECT json_build_array('rebuilding index ' || oid::regclass, 'REINDEX INDEX ' || oid::regclass)
    FROM tables JOIN pg_index ON indrelid = id JOIN pg_class ON oid = indexrelid WHERE relam >= 16384 AND reltuples <= 0
    UNION ALL SELECT json_build_array('collecting statistics of ' || root, 'ANALYZE ' || root)
    FROM (SELECT DISTINCT coalesce(pg_partition_root(id), id) FROM tables) roots (root)";

/// The words for a step, and its statements.
type Step = (String, String);

/// A dump that records its indexes as steps, in a schema whose name needs no quotes.
pub fn postpone_indexes(script: &str, schema: &str, tables: &[Table]) -> String {
    let (first, steps) = split(&without_psql(script), tables);
    format!("{first}\n{}", record(schema, &steps))
}

/// Unique indexes stay, because they find rows and support foreign keys. So do the B-trees of a table
/// without a key, with which a subscription finds its rows.
fn split(script: &str, tables: &[Table]) -> (String, Vec<Step>) {
    let (settings, entries) = dump::entries(script);
    let is_plain = |it: &Entry<'_>| it.kind == "INDEX" && it.sql.starts_with("CREATE INDEX ");
    let plain = entries.iter().filter(|it| is_plain(it));
    let plain: BTreeSet<_> = plain.map(|it| (it.schema, it.name)).collect();
    let keyless = tables.iter().filter(|table| table.key().next().is_none());
    let keyless: BTreeSet<_> = keyless.map(|table| table.name.as_str()).collect();
    let mut first = settings.to_owned();
    let mut steps = Vec::new();
    for entry in &entries {
        let waits = match entry.kind {
            "INDEX ATTACH" => plain.contains(&(entry.schema, entry.name)),
            "COMMENT" => entry.sql.starts_with("COMMENT ON INDEX "),
            _ => {
                is_plain(entry) && !table_of_btree(entry.sql).is_some_and(|it| keyless.contains(it))
            }
        };
        first.push('\n');
        if waits && !entry.sql.contains(FOR_THE_NEXT) {
            steps.push((format!("creating {entry}"), entry.sql.to_owned()));
        } else {
            first += entry.sql;
        }
    }
    (first, steps)
}

fn table_of_btree(sql: &str) -> Option<&str> {
    Some(sql.split_once(" USING btree (")?.0.split_once(" ON ")?.1)
}

/// Records the steps for tables whose first copy is about to begin.
///
/// # Errors
/// Any [`Error`].
pub async fn plan(target: &Session, schema: &str, tables: &[Table]) -> Result<(), Error> {
    let steps = target.list(OF_TABLES, &[&json(&Table::names(tables))]).await?;
    target.batch(&record(schema, &steps)).await
}

/// Default privileges could let another role add a step, which would run with our rights.
fn record(schema: &str, steps: &[Step]) -> String {
    format!(
        "CREATE TABLE IF NOT EXISTS {schema}.after_rows (place int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, step jsonb);
         ALTER TABLE {schema}.after_rows ENABLE ROW LEVEL SECURITY;
         INSERT INTO {schema}.after_rows (step) SELECT it FROM jsonb_array_elements({}) it
         WHERE it NOT IN (SELECT step FROM {schema}.after_rows);",
        escape_literal(&json(steps))
    )
}

/// Does the recorded steps. The subscription pauses for a build, which would block its worker until
/// the source ends their connection.
///
/// # Errors
/// Any [`Error`].
pub async fn run(
    stream: Subscription<'_>,
    schema: &str,
    progress: impl Fn(String),
) -> Result<(), Error> {
    let target = stream.target;
    let table = format!("{schema}.after_rows");
    if target.value("to_regclass($1) IS NULL", &[&table]).await? {
        return Ok(());
    }
    let due = format!("SELECT json_build_array(place, step) FROM {table} ORDER BY place");
    let steps: Vec<(u32, Step)> = target.list(&due, &[]).await?;
    if steps.iter().any(|(_, (_, sql))| !sql.starts_with("ANALYZE ")) {
        disable(target, stream.name).await?;
    }
    for (at, (place, (words, sql))) in steps.iter().enumerate() {
        progress(format!("{words} ({} of {})", at + 1, steps.len()));
        let done = format!("DELETE FROM {table} WHERE place = {place}");
        target.batch(&format!("{sql}\n; {done}")).await.map_err(|why| {
            Error::Refused(format!("{words} has failed, because {why}. To skip it, run {done}"))
        })?;
    }
    target.batch(&format!("DROP TABLE {table}")).await?;
    stream.enable().await
}
