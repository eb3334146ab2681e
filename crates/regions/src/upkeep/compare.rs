//! Walks a peer's tables by primary key, chunk by chunk, and finds what differs.
//!
//! A *copy* replaces a part of the stream that is missing: at a join, for a new table, or after a
//! lost slot. The regular *check* looks only at changes behind the horizon, which must have arrived.
//!
//! A walk ends at the key that was the peer's greatest when it began. The stream brings later rows,
//! and steady inserts would otherwise keep the walk from ending.

use std::convert::Infallible;

use quorate_logical::{Connection, Login, Row, literal};
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use super::repair::{self, Purpose};
use crate::error::from_json;
use crate::home::{json, single};
use crate::limits::{CHUNK_BYTES, CHUNK_KEYS, COMPARE_EVERY, HORIZON_WAIT, TICK};
use crate::region::{micros, rest};
use crate::schema::Table;
use crate::schema::types::{self, TYPES};
use crate::{Error, Region};

const DUE: &str = "
    SELECT json_build_object('now', quorate.micros(clock_timestamp()),
        'horizon', (SELECT horizon FROM quorate.heartbeat), 'is_asked', compare_at = '-infinity',
        'is_due', compare_at < now(),
        'copy', (SELECT json_build_array(id, table_name, after::text) FROM quorate.copy
                 WHERE region = $1 ORDER BY id LIMIT 1))
    FROM quorate.progress WHERE region = $1";

const OTHERS: &str =
    "SELECT to_json(ARRAY(SELECT name FROM quorate.region WHERE heir IS NULL AND name <> $1))";

#[derive(Deserialize)]
struct Due {
    now: i64,
    horizon: i64,
    /// Whether an operator waits for a check.
    is_asked: bool,
    is_due: bool,
    /// The ID, the table and the last key of the next copy.
    copy: Option<(i64, String, Option<String>)>,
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

/// Reads chunks from one peer.
struct Reader<'a> {
    region: &'a Region,
    peer: &'a str,
    address: &'a str,
    login: &'a Login,
    connection: Option<Connection>,
    /// The table that the reader walks, and the key at which the walk ends.
    end: Option<(String, String)>,
    /// Whether the last chunk differed. The next one is then read without asking for its hash.
    expects_difference: bool,
    rows_read: u64,
}

/// The name of this task in messages.
pub(crate) fn compare_task(peer: &str) -> String {
    format!("compare tables with {peer}")
}

/// Copies and checks until something fails. The peer's stream must run: it brings the changes that
/// follow a chunk.
pub(crate) async fn compare(
    region: &Region,
    peer: &str,
    address: &str,
    login: &Login,
) -> Result<Infallible, Error> {
    let mut db = region.home.session(&format!("compare {peer}")).await?;
    let mut reader = Reader {
        region,
        peer,
        address,
        login,
        connection: None,
        end: None,
        expects_difference: false,
        rows_read: 0,
    };
    let mut check = None::<Check>;
    loop {
        let due: Due = json(&mut db, DUE, &[Some(peer)]).await?;
        if let Some((id, table, after)) = due.copy {
            let (last, _) = reader.chunk(&table, after.as_deref(), Purpose::Copy).await?;
            let id = id.to_string();
            match last {
                Some(last) => {
                    db.query(
                        "UPDATE quorate.copy SET after = $2 WHERE id = $1",
                        &[Some(&id), Some(&last)],
                    )
                    .await?
                }
                None => db.query("DELETE FROM quorate.copy WHERE id = $1", &[Some(&id)]).await?,
            };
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
            finish(region, &mut db, peer, &done).await?;
        } else if let Some(check) = &mut check {
            // A check must cover all changes before its beginning, unless a region is away.
            if due.horizon < check.begun && due.now < check.begun + micros(HORIZON_WAIT) {
                sleep(TICK / 4).await;
                continue;
            }
            reader.advance(check).await?;
        } else {
            (reader.connection, reader.rows_read) = (None, 0);
            reader.publish();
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

impl Reader<'_> {
    async fn advance(&mut self, check: &mut Check) -> Result<(), Error> {
        let (begun, Some(table)) = (Instant::now(), check.tables.last()) else { return Ok(()) };
        let (last, repaired) = self.chunk(table, check.after.as_deref(), Purpose::Check).await?;
        check.repaired += repaired;
        if last.is_none() {
            check.tables.pop();
        }
        check.after = last;
        if !check.is_asked {
            rest(begun, TICK / 100).await;
        }
        Ok(())
    }

    /// Compares and repairs the keys after `after`. Returns the last one unless the table has ended,
    /// and the number of changed rows.
    async fn chunk(
        &mut self,
        name: &str,
        after: Option<&str>,
        purpose: Purpose,
    ) -> Result<(Option<String>, u64), Error> {
        let region = self.region;
        let mut repairs = region.repairs.lock().await;
        // Quorate may have ended the idle session, and a failure would restart the whole check.
        let is_open = match repairs.as_mut() {
            Some(db) => db.batch("SELECT").await.is_ok(),
            None => false,
        };
        let mut db = match repairs.take().filter(|_| is_open) {
            Some(db) => db,
            None => region.home.session_with("quorate:repair").await?,
        };
        let done = match Table::find(&mut db, name).await? {
            Some(table) => {
                let done = self.compare_chunk(&mut db, table, after, purpose).await;
                done.map_err(|error| error.in_table(name))?
            }
            None => (None, 0),
        };
        *repairs = Some(db);
        self.publish();
        Ok(done)
    }

    async fn compare_chunk(
        &mut self,
        db: &mut Connection,
        table: Table,
        after: Option<&str>,
        purpose: Purpose,
    ) -> Result<(Option<String>, u64), Error> {
        let horizon: i64 = json(db, "SELECT horizon FROM quorate.heartbeat", &[]).await?;
        let limits = [horizon.to_string(), CHUNK_KEYS.to_string(), CHUNK_BYTES.to_string()];
        let name = table.name.clone();
        let Some(end) = self.end_of(&name, after).await? else { return Ok((None, 0)) };
        let asked = [Some(&*name), after, Some(&limits[0]), Some(&limits[1]), Some(&limits[2])];
        let local =
            |function: &str| format!("SELECT * FROM quorate.{function}($1, $2, $6, $3, $4, $5)");
        let cell = |row: &Row, at: usize| row.get(at).cloned().flatten();
        if !self.expects_difference {
            let theirs = self.read(&asked, &end, true).await?.pop().unwrap_or_default();
            let Some(last) = cell(&theirs, 0) else { return Ok((None, 0)) };
            let ours = db.query(&local("digest"), &[&asked[..], &[Some(&last)]].concat()).await?;
            if ours.first().and_then(|ours| cell(ours, 2)) == cell(&theirs, 3) {
                self.rows_read += cell(&theirs, 1).and_then(|keys| keys.parse().ok()).unwrap_or(0);
                return Ok((Some(last), 0));
            }
        }
        let mut theirs = self.read(&asked, &end, false).await?;
        let columns = theirs.pop().and_then(|names| cell(&names, 0));
        let Some(last) = theirs.last().and_then(|row| cell(row, 0)) else {
            self.expects_difference = false;
            return Ok((None, 0));
        };
        self.rows_read += theirs.len() as u64;
        let types = single(self.ask(TYPES, &[Some(&literal::array([Some(&*name)]))]).await?);
        types::check(db, self.peer, &from_json(types.as_deref())?).await?;
        let others = json(db, OTHERS, &[Some(self.peer)]).await?;
        let ours = db.query(&local("states"), &[&asked[..], &[Some(&last)]].concat()).await?;
        let chunk = repair::Chunk {
            table: table.into(),
            home: self.region.home.region.clone(),
            peer: self.peer.to_owned(),
            others,
            horizon,
            purpose,
            stage: self.region.own().stage,
        };
        let changed = chunk.repair(db, columns.as_deref(), theirs, ours).await?;
        self.expects_difference = changed > 0;
        Ok((Some(last), changed))
    }

    /// The key at which the walk of a table ends. `None` if the peer has no keys.
    async fn end_of(&mut self, table: &str, after: Option<&str>) -> Result<Option<String>, Error> {
        if after.is_none() || self.end.as_ref().is_none_or(|(walked, _)| walked != table) {
            let key = single(self.ask("SELECT quorate.last_key($1)", &[Some(table)]).await?);
            self.end = key.map(|key| (table.to_owned(), key));
        }
        Ok(self.end.as_ref().map(|(_, key)| key.clone()))
    }

    async fn read(
        &mut self,
        asked: &[Option<&str>],
        end: &str,
        as_digest: bool,
    ) -> Result<Vec<Row>, Error> {
        let sql = format!("SELECT * FROM quorate.read_keys($1, $2, $6, $3, $4, $5, {as_digest})");
        self.ask(&sql, &[asked, &[Some(end)]].concat()).await
    }

    async fn ask(&mut self, sql: &str, values: &[Option<&str>]) -> Result<Vec<Row>, Error> {
        let failed = Error::peer(self.address);
        let connection = match &mut self.connection {
            Some(connection) => connection,
            None => self
                .connection
                .insert(Connection::open(self.address, self.login).await.map_err(&failed)?),
        };
        connection.query(sql, values).await.map_err(&failed)
    }

    fn publish(&self) {
        if let Some(peer) = self.region.shared().report.peers.get_mut(self.peer) {
            peer.rows_read = self.rows_read;
        }
    }
}
