//! Compares the definitions on both sides of a stream. [`quorate_logical::inventory`] does the work,
//! and this module says which differences have no effect for an upgrade or a copy.

use std::collections::BTreeSet;

use quorate_core::copies::ChosenTable;
use quorate_logical::inventory::{self, Difference, How, Inventory};
use quorate_sql::{Error, Session};

use crate::limits::DIFFERENCES_SHOWN;
use crate::sequences;
use crate::table::{CHOSEN, json};

/// The kinds of objects that a copy of chosen tables needs to be equal. It promises no foreign keys,
/// triggers and policies, and the other server may need other indexes.
const OF_CHOSEN: [&str; 5] = ["table", "column", "constraint", "unique index", "sequence"];
/// The properties that it leaves to the other server.
const OF_OTHER_SERVER: [&str; 4] = ["owner", "grants", "grants of MAINTAIN", "row security"];
/// A sequence's properties in which the two sides of a copy with a row filter must differ.
const RANGE: [&str; 2] = ["minimum", "maximum"];

/// The differences between a database and its upgraded copy. `pg_upgrade` should leave none.
///
/// # Errors
/// Any [`Error`].
pub async fn of_upgrade(source: &Session, target: &Session) -> Result<Vec<String>, Error> {
    let [ours, theirs] = read_both(source, target).await?;
    Ok(describe(&inventory::differences(&ours, &theirs), source, target))
}

/// The same for a rehearsal, which begins with a restore. That installs the newest extensions, and puts
/// inherited columns first.
///
/// # Errors
/// Any [`Error`].
pub async fn of_rehearsed_upgrade(
    source: &Session,
    target: &Session,
) -> Result<Vec<String>, Error> {
    let mut both = read_both(source, target).await?;
    for side in &mut both {
        side.retain(|object| !["database", "setting"].contains(&&*object.kind));
        side.ignore(|_, property| ["version", "column order"].contains(&property));
    }
    Ok(describe(&inventory::differences(&both[0], &both[1]), source, target))
}

/// The differences in the chosen tables, or in the whole database if none is chosen.
///
/// # Errors
/// Any [`Error`].
pub async fn of_copy(
    source: &Session,
    target: &Session,
    chosen: &[ChosenTable],
) -> Result<Vec<String>, Error> {
    let mut both = read_both(source, target).await?;
    if !chosen.is_empty() {
        keep_chosen(&mut both, [source, target], chosen).await?;
    }
    // A restore installs each extension's default version.
    both[0].ignore(|object, property| object.kind == "extension" && property == "version");
    let mut found = inventory::differences(&both[0], &both[1]);
    found.retain(|Difference { object, how }| match how {
        How::Renamed(_) => false,
        How::OnlySecond => object.kind != "index",
        How::OnlyFirst | How::Property { .. } => true,
    });
    Ok(describe(&found, source, target))
}

async fn keep_chosen(
    both: &mut [Inventory; 2],
    sessions: [&Session; 2],
    chosen: &[ChosenTable],
) -> Result<(), Error> {
    let tables = format!("{CHOSEN} SELECT oid::regclass::text FROM chosen");
    let mut names: Vec<String> = sessions[0].list(&tables, &[&json(chosen)]).await?;
    names.extend(sequences::list(sessions[0], chosen).await?);
    let has_filter = chosen.iter().any(|table| table.filter.is_some());
    // Each version quotes names in its own way.
    let present = "SELECT to_regclass(it)::text FROM json_array_elements_text($1::json) it
                   WHERE to_regclass(it) IS NOT NULL";
    for (side, session) in both.iter_mut().zip(sessions) {
        let names = BTreeSet::<String>::from_iter(session.list(present, &[&json(&names)]).await?);
        side.retain(|object| names.contains(object.whole()) && OF_CHOSEN.contains(&&*object.kind));
        side.ignore(|object, property| match property {
            "parents" | "partition bound" => chosen.iter().any(|it| it.name == object.name),
            "start" | "column" => true,
            _ => OF_OTHER_SERVER.contains(&property) || has_filter && RANGE.contains(&property),
        });
    }
    Ok(())
}

async fn read_both(source: &Session, target: &Session) -> Result<[Inventory; 2], Error> {
    tokio::try_join!(read(source), read(target)).map(Into::into)
}

async fn read(db: &Session) -> Result<Inventory, Error> {
    let unreadable = |_| Error::Refused(format!("{} gave an unexpected answer", db.server.name));
    Inventory::new(db.major, db.list(inventory::QUERY, &[]).await?).map_err(unreadable)
}

fn describe(found: &[Difference], source: &Session, target: &Session) -> Vec<String> {
    let clauses = found.iter().map(|it| it.describe(&source.server.name, &target.server.name));
    at_most(clauses.collect(), "differences")
}

/// The first items of a long list, and the number of the others.
pub(crate) fn at_most(mut items: Vec<String>, noun: &str) -> Vec<String> {
    let more = items.len().saturating_sub(DIFFERENCES_SHOWN);
    items.truncate(DIFFERENCES_SHOWN);
    items.extend((more > 0).then(|| format!("there are {more} more {noun}")));
    items
}
