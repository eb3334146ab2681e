//! Continues a large transaction whose connection has failed.
//!
//! A stream begins each transaction anew, so on a poor line a large one would never arrive. But the
//! peer can also decode its slot in a query, which leaves out the rows that this region has.

use std::path::Path;

use bytes::{Buf, Bytes};
use postgres_protocol::escape::escape_literal;
use quorate_core::Lsn;
use quorate_logical::pgoutput::{Begin, Message};

use super::spool::Spool;
use super::steps::parse;
use crate::Error;
use crate::limits::PIECE_ROWS;
use crate::questions::{Questions, Source};
use crate::schema::PUBLICATION;

/// The first bytes of the messages that each decoding of a transaction repeats exactly: its inserts,
/// updates, deletes and truncations. A table's description comes only once in each session.
const CHANGES: &[u8] = b"IUDT";

/// The beginning of the transaction that the applier needs next.
pub(crate) struct Partial {
    begin: Begin,
    /// The applier's position, and when the peer created the slot to which the position belongs.
    after: (Lsn, Option<i64>),
    changes: Spool,
    count: u64,
    /// All other messages of the last query, each with the number of changes before it.
    others: Vec<(u64, Bytes)>,
    /// The end of the transaction, once all of it has arrived.
    end: Option<Lsn>,
}

impl Partial {
    pub(super) async fn new(
        begin: Begin,
        after: (Lsn, Option<i64>),
        mut messages: Spool,
        dir: &Path,
    ) -> Result<Self, Error> {
        let (changes, others) = (Spool::default(), Vec::new());
        let mut this = Self { begin, after, changes, count: 0, others, end: None };
        for (number, message) in messages.read()?.enumerate() {
            this.add_change(&message?, dir)?;
            give_way(number).await;
        }
        Ok(this)
    }

    /// Whether it is still the next transaction of the same slot.
    pub(crate) fn follows(&self, applied: Lsn, slot_made: Option<i64>) -> bool {
        (self.after.0..=self.begin.commit).contains(&applied) && self.after.1 == slot_made
    }

    /// Where the stream continues, once [`Self::complete`] has succeeded.
    pub(crate) fn end(&self) -> Option<Lsn> {
        self.end
    }

    /// Fetches the rest. No stream may use the slot meanwhile. After an interruption, call it again.
    pub(crate) async fn complete(
        &mut self,
        (source, questions): (&Source, &Questions),
        slot: &str,
        dir: &Path,
    ) -> Result<(), Error> {
        if self.end.is_some() {
            return Ok(());
        }
        let (failed, rows) = (Error::peer(&source.address), self.count);
        tracing::info!(region = source.peer, rows, "continuing a large transaction");
        let mut connection = source.connect().await?;
        connection.scan_binary(&self.query(slot)).await.map_err(&failed)?;
        self.others.clear();
        let (mut has_begun, mut end) = (false, None);
        while let Some(row) = connection.next_row().await.map_err(&failed)? {
            questions.note_heard(tokio::time::Instant::now());
            let (before, data) = columns(row).ok_or_else(unexpected)?;
            match parse(&data)? {
                Message::Begin(begin) if begin != self.begin => return Err(unexpected()),
                Message::Begin(_) => has_begun = true,
                Message::Commit(commit) => end = Some(commit.end),
                _ if is_change(&data) && !(has_begun && before == self.count) => {
                    return Err(unexpected());
                }
                _ => {}
            }
            match is_change(&data) {
                true => self.add_change(&data, dir)?,
                false => self.others.push((before, data)),
            }
        }
        let is_whole = self.others.last().is_some_and(|(before, _)| *before == self.count);
        self.end = Some(end.filter(|_| has_begun && is_whole).ok_or_else(unexpected)?);
        Ok(())
    }

    /// The missing messages, each with the number of the transaction's changes before it. Earlier
    /// transactions contribute only their descriptions of tables.
    fn query(&self, slot: &str) -> String {
        let (Begin { commit, id, .. }, count) = (self.begin, self.count);
        format!(
            "SELECT before, data FROM (
                 SELECT xid, data, kind, is_change, count(*) FILTER (WHERE is_change)
                     OVER (ORDER BY number ROWS UNBOUNDED PRECEDING) - is_change::int AS before
                 FROM pg_catalog.pg_logical_slot_peek_binary_changes({slot}, '{until}', NULL,
                         'proto_version', '1', 'publication_names', '{PUBLICATION}')
                         WITH ORDINALITY AS message (lsn, xid, data, number),
                     LATERAL (SELECT substr(data, 1, 1) AS kind) first,
                     LATERAL (SELECT xid = '{id}' AND position(kind IN '{changes}') > 0 AS is_change) own
             ) numbered
             WHERE kind = 'R' OR xid = '{id}' AND (before >= {count} OR NOT is_change)",
            slot = escape_literal(slot),
            until = Lsn(commit.0 + 1),
            changes = String::from_utf8_lossy(CHANGES),
        )
    }

    /// Gives all messages to `take`, in the order of a new stream.
    pub(super) async fn replay(
        mut self,
        mut take: impl FnMut(Bytes) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let (mut changes, mut given) = (self.changes.read()?, 0);
        for (before, message) in self.others {
            while given < before {
                take(changes.next().ok_or_else(unexpected)??)?;
                given += 1;
                give_way(given as usize).await;
            }
            take(message)?;
        }
        Ok(())
    }

    fn add_change(&mut self, message: &[u8], dir: &Path) -> Result<(), Error> {
        if is_change(message) {
            self.changes.push(message, dir)?;
            self.count += 1;
        }
        Ok(())
    }
}

fn is_change(message: &[u8]) -> bool {
    message.first().is_some_and(|kind| CHANGES.contains(kind))
}

/// The two values of a row of the query.
fn columns(mut row: Bytes) -> Option<(u64, Bytes)> {
    let shape = (row.try_get_u16().ok()?, row.try_get_u32().ok()?);
    let (before, length) = (row.try_get_u64().ok()?, row.try_get_u32().ok()?);
    (shape == (2, 8) && length as usize == row.len()).then_some((before, row))
}

/// The region's other tasks share this thread.
async fn give_way(messages: usize) {
    if messages.is_multiple_of(PIECE_ROWS) {
        tokio::task::yield_now().await;
    }
}

fn unexpected() -> Error {
    Error::Unreadable("the rest of a large transaction".to_owned())
}
