//! Marks parked twins, and discards parked rows in all regions.
//!
//! A marked twin stays parked, whatever applications do to its original afterwards. Only a change of
//! the original that is older than the twin releases it: the twin then states the fact anew. No such
//! change can arrive once the horizon has passed the twin, so the twin is discarded then.

use quorate_core::Because;
use quorate_logical::Connection;

use super::conflicts::Record;
use super::keys::Locked;
use super::parts;
use crate::Error;
use crate::rules::merge::Arrival;
use crate::rules::{Row, State, Version, unique};
use crate::schema::{Key, Table, key_json};

const MARK: &str = "
    INSERT INTO quorate.twin VALUES ($1, $2, $3, $4)
    ON CONFLICT (table_name, key) DO UPDATE SET (original, at) = (excluded.original, excluded.at)";

const RELEASE: &str =
    "DELETE FROM quorate.twin WHERE table_name = $1 AND (key = $2 OR original = $2 AND at > $3)";

/// The tombstone of a row that a peer has discarded.
pub(super) struct Discard {
    pub(super) table: String,
    pub(super) key: Key,
    pub(super) version: Version,
}

/// Marks a state that is being parked, if it is a twin of the row that takes its place.
pub(super) async fn mark(
    db: &mut Connection,
    (parked, state): (&Locked<'_>, &State),
    original: &Key,
    visible: Option<&Row>,
) -> Result<(), Error> {
    let table = parked.table;
    if state.row.as_ref().zip(visible).is_some_and(|(one, other)| table.are_twins(one, other)) {
        let (key, original) = (key_json(&parked.key), key_json(original));
        let at = state.version.at.to_string();
        db.defer(MARK, &[&table.name, &key, &original, &at].map(|v| Some(v.as_str()))).await?;
    }
    Ok(())
}

/// Removes the mark of a key that changes, and the marks of its twins that are newer than the change.
pub(super) async fn release(
    db: &mut Connection,
    changed: &Locked<'_>,
    version: &Version,
) -> Result<(), Error> {
    if changed.table.may_have_twins() {
        let values = [&changed.table.name, &key_json(&changed.key), &version.at.to_string()];
        db.defer(RELEASE, &values.map(|v| Some(v.as_str()))).await?;
    }
    Ok(())
}

/// Whether the key's present state is a marked twin.
pub(crate) async fn is_marked(db: &mut Connection, locked: &Locked<'_>) -> Result<bool, Error> {
    if !locked.table.may_have_twins() {
        return Ok(false);
    }
    let sql = "SELECT FROM quorate.twin WHERE table_name = $1 AND key = $2 AND at = $3";
    let values = [&locked.table.name, &key_json(&locked.key), &locked.state.version.at.to_string()];
    Ok(!db.query(sql, &values.map(|v| Some(v.as_str()))).await?.is_empty())
}

/// Discards a parked row. The session must have no replication origin, so that the peers follow.
pub(crate) async fn discard(
    db: &mut Connection,
    locked: Locked<'_>,
    why: &str,
) -> Result<(), Error> {
    let version = unique::discarded(&locked.state.version);
    let values =
        [&locked.table.name, &key_json(&locked.key), &version.at.to_string(), &version.region];
    let send = "INSERT INTO quorate.discarded VALUES ($1, $2, $3, $4)";
    db.defer(send, &values.map(|v| Some(v.as_str()))).await?;
    db.defer("DELETE FROM quorate.discarded", &[]).await?;
    bury(db, locked, version, why).await
}

/// Discards a row as a peer has, unless the row has changed since.
pub(super) async fn follow(db: &mut Connection, peer: &str, discard: Discard) -> Result<(), Error> {
    let Some(table) = Table::find(db, &discard.table).await? else { return Ok(()) };
    let locked = Locked::new(db, &table, discard.key).await?;
    if discard.version <= locked.state.version {
        return locked.leave(db).await;
    }
    bury(db, locked, discard.version, &format!("{peer} has discarded the parked row")).await
}

async fn bury(
    db: &mut Connection,
    locked: Locked<'_>,
    version: Version,
    why: &str,
) -> Result<(), Error> {
    let tombstone = State { version, row: None };
    if locked.state.row.is_some() {
        let record =
            Record::new("discarded", true, Because::new("parked", why), &locked.state, &tombstone);
        record.insert(db, locked.table, &locked.key).await?;
    }
    match locked.table.rule.merge.is_empty() {
        true => locked.store(db, &tombstone).await,
        false => parts::store(db, locked, tombstone, Vec::new(), Arrival::Stream).await,
    }
}
