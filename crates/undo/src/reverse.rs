//! The SQL that reverses the changes of one table. Pure.
//!
//! Each change is a row `c` of a temporary table, with the images `old` and `new`. An insert has no old
//! image, and a delete has no new one. A changed key is a delete and an insert.
//!
//! Each statement tests for a conflict and changes the row in one step. PostgreSQL repeats that test after
//! it has waited for another transaction, so no concurrent write is lost.

use postgres_protocol::escape::escape_literal;
use quorate_sql::Owner;

use crate::limits::UNIQUE_PASSES_MAX;
use crate::table::{Column, Table, image, join, text};

/// The `result` of a change that is reversed. Others are the reasons for conflicts.
pub(crate) const DONE: &str = "done";
/// The `result` of a change after which the row is not as it was.
pub(crate) const INEXACT: &str = "inexact";
const TAKEN: &str = "a unique value is taken";

/// The temporary table with a table's changes.
pub(crate) fn changes(table: &Table) -> String {
    format!("pg_temp.quorate_changes_{}", table.oid)
}

/// Makes that table of `quorate_images`, by pairing old and new rows by their keys.
pub(crate) fn pair(table: &Table) -> String {
    let places = table.key.iter().map(|key| table.place(key.number));
    let same_key = join(places.map(|at| format!("o.image[{at}] = w.image[{at}]")), " AND ");
    let (changes, owner) = (changes(table), &table.owner);
    format!(
        "CREATE TEMP TABLE {changes} AS
         SELECT row_number() OVER () AS n, coalesce(o.step, w.step) AS step, o.image AS old, w.image AS new,
             NULL::text AS result
         FROM (SELECT * FROM pg_temp.quorate_images WHERE is_old) o
         FULL JOIN (SELECT * FROM pg_temp.quorate_images WHERE NOT is_old) w ON o.step = w.step AND {same_key}
         WHERE o.image IS DISTINCT FROM w.image;
         CREATE UNIQUE INDEX ON {changes} (n); CREATE INDEX ON {changes} (step); ANALYZE {changes};
         GRANT SELECT, UPDATE (result) ON {changes} TO {owner};
         TRUNCATE pg_temp.quorate_images"
    )
}

/// The condition that the row `t` has the key of the change `c`.
pub(crate) fn has_key(table: &Table) -> String {
    let equal = table.key.iter().map(|key| {
        let at = table.place(key.number);
        let Column { name, type_name, .. } = &table.columns[at - 1];
        format!("t.{name} {} coalesce(c.old[{at}], c.new[{at}])::{type_name}", key.equals)
    });
    join(equal, " AND ")
}

/// The condition that an update has changed the column at this place.
pub(crate) fn is_changed(at: usize) -> String {
    format!("c.old[{at}] IS DISTINCT FROM c.new[{at}]")
}

/// One statement that reverses all changes, those of the last transaction first. A change that meets a
/// conflict gets no result, or its reason.
pub(crate) fn statement(table: &Table, owner: &Owner) -> String {
    let changes = changes(table);
    let pending = "c.step = quorate_step AND c.result IS NULL";
    let (delete, insert) = (delete(table, owner, pending), insert(table, owner, pending));
    let is_update = "c.old IS NOT NULL AND c.new IS NOT NULL";
    let update_all = update(table, owner, &format!("{pending} AND {is_update}"));
    let update_one = update(table, owner, "c.n = quorate_n");
    let block = format!(
        "#variable_conflict use_variable
         DECLARE quorate_step int; quorate_n bigint; quorate_has_moved boolean;
         BEGIN FOR quorate_step IN SELECT DISTINCT c.step FROM {changes} c ORDER BY 1 DESC LOOP
             {delete};
             BEGIN
                 {update_all};
             EXCEPTION WHEN unique_violation OR exclusion_violation THEN
                 FOR quorate_pass IN 1..{UNIQUE_PASSES_MAX} LOOP
                     quorate_has_moved := false;
                     FOR quorate_n IN SELECT c.n FROM {changes} c WHERE c.step = quorate_step AND {is_update}
                         AND coalesce(c.result, '{TAKEN}') = '{TAKEN}'
                     LOOP
                         BEGIN
                             {update_one};
                             quorate_has_moved := quorate_has_moved OR FOUND;
                         EXCEPTION WHEN unique_violation OR exclusion_violation THEN
                             UPDATE {changes} c SET result = '{TAKEN}' WHERE c.n = quorate_n;
                         END;
                     END LOOP;
                     EXIT WHEN NOT quorate_has_moved;
                 END LOOP;
             END;
             {insert};
         END LOOP; END"
    );
    format!("DO {}", escape_literal(&block))
}

/// Records the result of a statement that returns `n` and `is_exact`.
fn recorded(table: &Table, statement: &str) -> String {
    format!(
        "WITH done AS ({statement}) UPDATE {} c
         SET result = CASE WHEN done.is_exact THEN '{DONE}' ELSE '{INEXACT}' END FROM done WHERE c.n = done.n",
        changes(table)
    )
}

/// Deletes the inserted rows that are still as they were.
fn delete(table: &Table, owner: &Owner, pending: &str) -> String {
    let statement = format!(
        "DELETE FROM {} t USING {} c WHERE {pending} AND c.old IS NULL AND {} AND {} = c.new
         RETURNING c.n, true AS is_exact",
        owner.only(),
        changes(table),
        has_key(table),
        table.image()
    );
    recorded(table, &statement)
}

/// Resets only the columns that the transaction has changed, if each of them is still as it was left.
fn update(table: &Table, owner: &Owner, which: &str) -> String {
    let stored = || table.places().filter(|(_, column)| !column.is_generated);
    let is_key = |column: &Column| table.key.iter().any(|key| key.number == column.number);
    let set = stored().filter(|(_, column)| !column.is_identity && !is_key(column));
    let set = set.map(|(at, Column { name, type_name, .. })| {
        format!(
            "{name} = CASE WHEN {} THEN c.old[{at}]::{type_name} ELSE t.{name} END",
            is_changed(at)
        )
    });
    let set = join(set, ", ");
    if set.is_empty() {
        return "PERFORM WHERE false".to_owned();
    }
    let has = |side: &str| {
        let each = stored().map(|(at, column)| {
            let value = text(&column.name);
            format!("(NOT ({}) OR {value} IS NOT DISTINCT FROM c.{side}[{at}])", is_changed(at))
        });
        join(each, " AND ")
    };
    let statement = format!(
        "UPDATE {} t SET {set} FROM {} c WHERE {which} AND {} AND {} RETURNING c.n, {} AS is_exact",
        owner.only(),
        changes(table),
        has_key(table),
        has("new"),
        has("old")
    );
    recorded(table, &statement)
}

/// Inserts the deleted rows whose keys and unique values are free.
fn insert(table: &Table, owner: &Owner, pending: &str) -> String {
    let stored = || table.places().filter(|(_, column)| !column.is_generated);
    let names = join(stored().map(|(_, column)| column.name.clone()), ", ");
    let values = join(stored().map(|(at, it)| format!("c.old[{at}]::{}", it.type_name)), ", ");
    let places = || table.key.iter().map(|key| table.place(key.number));
    let old = |places: Vec<usize>| join(places.iter().map(|at| format!("c.old[{at}]")), ", ");
    let changes = changes(table);
    format!(
        "WITH done AS (
             INSERT INTO {} AS t ({names}) OVERRIDING SYSTEM VALUE
             SELECT {values} FROM {changes} c WHERE {pending} AND c.new IS NULL
             ON CONFLICT DO NOTHING RETURNING {} AS key, {} AS image)
         UPDATE {changes} c SET result = CASE WHEN done.image = ARRAY[{}] THEN '{DONE}' ELSE '{INEXACT}' END
         FROM done WHERE {pending} AND c.new IS NULL AND done.key = ARRAY[{}]",
        owner.relation(),
        image(places().map(|at| &table.columns[at - 1])),
        image(stored().map(|(_, column)| column)),
        old(stored().map(|(at, _)| at).collect()),
        old(places().collect())
    )
}
