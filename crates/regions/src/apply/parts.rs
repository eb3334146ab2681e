//! Stores the parts of a row's merged columns, and computes these columns again.

use std::collections::BTreeMap;

use quorate_core::region::Merge;
use quorate_logical::{Connection, literal};
use serde_json::json;

use super::keys::Locked;
use crate::Error;
use crate::home::{json, single};
use crate::rules::merge::{self, Arrival, Part};
use crate::rules::{Row, State};
use crate::schema::{Column, Table, key_json};

const WRITE: &str = "
    INSERT INTO quorate.part VALUES ($1, $2, $3, $4, $5, $6) ON CONFLICT (table_name, key, writer)
    DO UPDATE SET (value, at, region) = (excluded.value, excluded.at, excluded.region)";

const KEEP_ONLY: &str =
    "DELETE FROM quorate.part WHERE table_name = $1 AND key = $2 AND writer <> ALL ($3::text[])";

/// Gives a key a state, which may be its present one, and adds parts. Merged columns take the values
/// of all parts, without a new version.
pub(crate) async fn store(
    db: &mut Connection,
    locked: Locked<'_>,
    mut state: State,
    mut new: Vec<Part>,
    arrival: Arrival,
) -> Result<(), Error> {
    if !locked.table.rule.merge.is_empty() {
        // A delete from before the rule has no part of its own.
        if state.row.is_none() && state != locked.state {
            let (writer, version) = (merge::END.to_owned(), state.version.clone());
            new.push(Part { writer, value: BTreeMap::new(), version });
        }
        let parts = add(db, &locked, new, arrival).await?;
        if let Some(row) = &mut state.row {
            compute(db, locked.table, &parts, row).await?;
        }
    }
    if state == locked.state { locked.leave(db).await } else { locked.store(db, &state).await }
}

/// Stores the parts that are new enough. Returns all parts of the key.
async fn add(
    db: &mut Connection,
    locked: &Locked<'_>,
    new: Vec<Part>,
    arrival: Arrival,
) -> Result<Vec<Part>, Error> {
    let (table, key) = (locked.table, key_json(&locked.key));
    let id = [Some(table.name.as_str()), Some(key.as_str())];
    let stored: Option<Vec<Part>> = json(db, &table.parts(), &id[1..]).await?;
    let mut parts = stored.unwrap_or_default();
    for part in new {
        if !merge::add(&mut parts, part.clone(), arrival) {
            continue;
        }
        let (value, at) = (json!(part.value).to_string(), part.version.at.to_string());
        let more = [&part.writer, &value, &at, &part.version.region].map(|v| Some(v.as_str()));
        db.defer(WRITE, &[&id[..], &more].concat()).await?;
        if part.writer == merge::END {
            let writers = literal::array(parts.iter().map(|part| Some(part.writer.as_str())));
            db.defer(KEEP_ONLY, &[id[0], id[1], Some(&writers)]).await?;
        }
    }
    Ok(parts)
}

async fn compute(
    db: &mut Connection,
    table: &Table,
    parts: &[Part],
    row: &mut Row,
) -> Result<(), Error> {
    for (at, how) in table.merged() {
        let column = &table.columns[at];
        let Some(inputs) = merge::inputs(parts, &column.name, how) else { continue };
        let inputs = literal::array(inputs.iter().map(|input| Some(input.as_str())));
        row[at] = single(db.query(&fold(column, how), &[Some(&inputs)]).await?);
    }
    Ok(())
}

/// The query that computes a column from an array of texts. Only PostgreSQL knows the type's order.
fn fold(column: &Column, merge: Merge) -> String {
    let (of, collate, inputs) = (&column.type_name, column.collate(), "FROM unnest($1::text[]) x");
    match merge {
        Merge::Counter => format!("SELECT sum(x::numeric) {inputs}"),
        Merge::Max => format!("SELECT x::{of}{collate} {inputs} ORDER BY 1 DESC LIMIT 1"),
        Merge::Min => format!("SELECT x::{of}{collate} {inputs} ORDER BY 1 LIMIT 1"),
        Merge::Set => {
            let of = column.element.as_deref().unwrap_or("text");
            format!("SELECT ARRAY(SELECT DISTINCT x::{of}{collate} {inputs} ORDER BY 1)")
        }
    }
}
