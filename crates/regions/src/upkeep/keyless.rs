//! Finds the rows that a table without a key lacks. Regions exchange only its inserts.
//!
//! Such a row is known by its values and its commit timestamp, and equal rows count. A stream would
//! insert a copied row again, so a copy takes only the rows from before a time that all streams have
//! passed.

use quorate_logical::{Connection, copy_cursor};

use super::bulk::CURSOR;
use crate::Error;
use crate::home::{json, single};
use crate::limits::{HORIZON_MARGIN, TABLE_READ_WAIT};
use crate::questions::Source;
use crate::region::micros;

const PASSED: &str = "
    SELECT min(heard) FROM quorate.progress JOIN quorate.region r ON r.name = region WHERE heir IS NULL";

/// The commit timestamps of the rows to compare.
#[derive(Debug, Clone, Copy)]
pub(super) struct Period {
    since: i64,
    horizon: i64,
    until: i64,
}

/// The time before which no stream brings further rows.
pub(super) async fn passed(db: &mut Connection) -> Result<i64, Error> {
    Ok(json::<Option<i64>>(db, PASSED, &[]).await?.unwrap_or(0) - micros(HORIZON_MARGIN))
}

/// The period in which rows from before `until` may be missing. Without `until`, it ends at the horizon.
pub(super) async fn period(
    (source, connection): (&Source, &mut Connection),
    db: &mut Connection,
    name: &str,
    until: Option<i64>,
) -> Result<Option<Period>, Error> {
    let horizon: i64 = json(db, "SELECT greatest(horizon, 1) FROM quorate.heartbeat", &[]).await?;
    let text = horizon.to_string();
    let values = [Some(name), Some(&text)];
    let ours =
        "SELECT to_json(quorate.digest_rows(relid, $2)) FROM quorate.exchanged WHERE name = $1";
    let theirs = "SELECT to_json(quorate.digest_for_peer($1, $2))";
    connection.wait_for_answers(TABLE_READ_WAIT);
    let (ours, theirs): (Option<String>, Option<String>) =
        tokio::try_join!(json(db, ours, &values), source.ask(connection, theirs, &values))?;
    let since = if ours == theirs { horizon } else { 0 };
    let until = until.unwrap_or(horizon).max(horizon);
    Ok((since < until).then_some(Period { since, horizon, until }))
}

/// Reads the peer's rows of a period into `quorate.incoming`.
pub(super) async fn fetch(
    (source, connection): (&Source, &mut Connection),
    db: &mut Connection,
    (name, period): (&str, Period),
    progress: impl FnMut(u64),
) -> Result<(), Error> {
    let Period { since, horizon, until } = period;
    db.batch("TRUNCATE quorate.incoming").await?;
    source.run(connection, "BEGIN").await?;
    let open =
        format!("SELECT to_json(quorate.open_timed_rows($1, {since}, {horizon}, {until}) IS NULL)");
    source.ask::<bool>(connection, &open, &[Some(name)]).await?;
    let copy = "COPY quorate.incoming (at, literal) FROM STDIN";
    let copied = copy_cursor((connection, CURSOR), (db, copy), progress).await;
    copied.map_err(Error::of_copy(&source.address))?;
    source.run(connection, "COMMIT").await
}

/// Inserts the fetched rows that the table lacks. Returns their number.
pub(super) async fn insert(db: &mut Connection, table: &str, period: Period) -> Result<u64, Error> {
    let Period { since, horizon, until } = period;
    let call = format!("CALL quorate.insert_missing($1, {since}, {horizon}, {until}, NULL)");
    let inserted = single(db.query(&call, &[Some(table)]).await?);
    db.batch("TRUNCATE quorate.incoming").await?;
    Ok(inserted.and_then(|count| count.parse().ok()).unwrap_or(0))
}
