//! Walks a peer's tables by primary key, chunk by chunk, and finds what differs.
//!
//! A *copy* replaces a part of the stream that is missing: at a join, for a new table, or after a
//! lost slot. The regular *check* looks only at changes behind the horizon, which must have arrived.
//!
//! A walk ends at the key that was the peer's greatest when it began. The stream brings later rows,
//! and steady inserts would otherwise keep the walk from ending.

use quorate_logical::{Connection, literal};
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use super::definitions;
use super::reader::{Chunk, Reader, Walk};
use crate::home::json;
use crate::limits::{BACKGROUND_PAUSE, COMPARE_EVERY, COMPARE_PAUSE_MAX, HORIZON_WAIT, TICK};
use crate::questions::Source;
use crate::region::micros;
use crate::{Error, Region};

/// A table without a key may have to wait for all streams, so it comes last.
const DUE: &str = "
    SELECT json_build_object('now', quorate.micros(clock_timestamp()),
        'horizon', (SELECT horizon FROM quorate.heartbeat), 'is_asked', compare_at = '-infinity',
        'is_due', compare_at < now(),
        'copy', (SELECT json_build_array(c.id, table_name, after::text, since)
                 FROM quorate.copy c LEFT JOIN quorate.exchanged e ON e.name = table_name LEFT JOIN quorate.loaded USING (relid)
                 WHERE region = $1 ORDER BY states_sql = '', c.id LIMIT 1))
    FROM quorate.progress WHERE region = $1";

/// A join keeps these records until its end, because it loads every table without one.
const FORGET_LOADS: &str = "
    DELETE FROM quorate.loaded l USING quorate.exchanged e, quorate.home
    WHERE e.relid = l.relid AND stage <> 'joining' AND e.name NOT IN (SELECT table_name FROM quorate.copy)";

/// The ID, the table and the last key of a copy, and `since` of a table that was loaded.
type DueCopy = (i64, String, Option<String>, Option<i64>);

#[derive(Deserialize)]
struct Due {
    now: i64,
    horizon: i64,
    /// Whether an operator waits for a check.
    is_asked: bool,
    is_due: bool,
    copy: Option<DueCopy>,
}

/// A check of all tables that is under way.
struct Check {
    begun: i64,
    is_asked: bool,
    /// The tables that are left, the present one last.
    tables: Vec<String>,
    after: Option<String>,
    repaired: u64,
}

/// The name of this task in messages.
pub(crate) fn compare_task(peer: &str) -> String {
    format!("compare tables with {peer}")
}

/// Copies and checks until something fails. The peer's stream must run: it brings the changes that
/// follow a chunk.
pub(crate) async fn compare(region: &Region, source: &Source) -> Result<!, Error> {
    let peer = source.peer.as_str();
    let mut db = region.home.session(&format!("compare {peer}")).await?;
    let mut reader = Reader::new(region, source);
    let (mut check, mut sifted) = (None::<Check>, 0);
    loop {
        let due: Due = json(&mut db, DUE, &[Some(peer)]).await?;
        if due.copy.as_ref().is_some_and(|(id, ..)| *id > sifted) {
            sifted = skip_empty_tables(&mut reader, &mut db, peer, sifted).await?;
        } else if let Some(due) = due.copy {
            copy(&mut reader, &mut db, due).await?;
        } else if due.is_asked || due.is_due && check.is_none() {
            let begin = "UPDATE quorate.progress SET compare_at = now() WHERE region = $1
                         RETURNING to_json(ARRAY(SELECT name FROM quorate.exchanged ORDER BY 1 DESC))";
            let tables = json(&mut db, begin, &[Some(peer)]).await?;
            check = Some(Check {
                begun: due.now,
                is_asked: due.is_asked,
                tables,
                after: None,
                repaired: 0,
            });
        } else if let Some(done) = check.take_if(|check| check.tables.is_empty()) {
            Box::pin(definitions::compare(region, source, done.is_asked)).await;
            finish(region, &mut db, peer, &done).await?;
        } else if let Some(check) = &mut check {
            // A check must cover all changes before its beginning, unless a region is away.
            if due.horizon < check.begun && due.now < check.begun + micros(HORIZON_WAIT) {
                sleep(TICK / 4).await;
                continue;
            }
            check.advance(&mut reader, &mut db).await?;
        } else {
            reader.rest();
            sleep(TICK / 2).await;
        }
        region.note(&compare_task(peer), None);
    }
}

async fn finish(
    region: &Region,
    db: &mut Connection,
    peer: &str,
    check: &Check,
) -> Result<(), Error> {
    let orphans = "SELECT coalesce(json_object_agg(name, count), '{}') FROM quorate.orphans()";
    let orphans = json(db, orphans, &[]).await?;
    region.shared().report.orphans = orphans;
    let sql = "UPDATE quorate.progress SET compared_at = $2, repaired = $3, compare_at =
                   CASE WHEN isfinite(compare_at) THEN now() + make_interval(secs => $4) ELSE compare_at END
               WHERE region = $1";
    let values =
        [check.begun.to_string(), check.repaired.to_string(), COMPARE_EVERY.as_secs().to_string()];
    db.query(sql, &[peer, &values[0], &values[1], &values[2]].map(Some)).await?;
    if check.repaired > 0 {
        tracing::warn!(
            region = peer,
            rows = check.repaired,
            "this region has repaired rows that differed from another region's rows"
        );
    }
    Ok(())
}

impl Check {
    async fn advance(&mut self, reader: &mut Reader<'_>, db: &mut Connection) -> Result<(), Error> {
        let (begun, Some(table)) = (Instant::now(), self.tables.last()) else { return Ok(()) };
        let walk = Walk { table, after: self.after.as_deref(), copy: None, since: None };
        let Some(Chunk { last, changed }) = reader.chunk(db, walk).await? else {
            sleep(TICK / 4).await;
            return Ok(());
        };
        self.repaired += changed;
        if last.is_none() {
            self.tables.pop();
        }
        self.after = last;
        if !self.is_asked {
            sleep((begun.elapsed() * BACKGROUND_PAUSE).clamp(TICK / 100, COMPARE_PAUSE_MAX)).await;
        }
        Ok(())
    }
}

/// Ends the copies after the ID `sifted` that have nothing to copy, with one question for all of them.
/// Returns the last ID that it has considered.
async fn skip_empty_tables(
    reader: &mut Reader<'_>,
    db: &mut Connection,
    peer: &str,
    sifted: i64,
) -> Result<i64, Error> {
    let new = "
        SELECT json_build_array(coalesce(max(c.id), $2), coalesce(json_agg(table_name) FILTER (WHERE states_sql <> ''), '[]'))
        FROM quorate.copy c LEFT JOIN quorate.exchanged e ON e.name = table_name WHERE region = $1 AND c.id > $2";
    let (last, tables): (i64, Vec<String>) =
        json(db, new, &[Some(peer), Some(&sifted.to_string())]).await?;
    let Some(empty) = reader.empty_tables(db, &tables).await? else {
        sleep(TICK / 4).await;
        return Ok(sifted);
    };
    let end =
        "DELETE FROM quorate.copy WHERE region = $1 AND id <= $2 AND table_name = ANY ($3::text[])";
    let empty = literal::array(empty.iter().map(|name| Some(name.as_str())));
    db.defer(end, &[Some(peer), Some(&last.to_string()), Some(&empty)]).await?;
    db.query(FORGET_LOADS, &[]).await?;
    Ok(last)
}

/// Copies the next chunk of a table, or waits a moment.
async fn copy(reader: &mut Reader<'_>, db: &mut Connection, due: DueCopy) -> Result<(), Error> {
    let (id, table, after, since) = due;
    let walk = Walk { table: &table, after: after.as_deref(), copy: Some(id), since };
    let id = id.to_string();
    match reader.chunk(db, walk).await?.map(|chunk| chunk.last) {
        None => sleep(TICK / 4).await,
        Some(None) => {
            db.defer("DELETE FROM quorate.copy WHERE id = $1", &[Some(&id)]).await?;
            db.query(FORGET_LOADS, &[]).await?;
        }
        Some(Some(last)) => {
            let record = "UPDATE quorate.copy SET after = $2 WHERE id = $1";
            db.query(record, &[Some(&id), Some(&last)]).await?;
        }
    }
    Ok(())
}
