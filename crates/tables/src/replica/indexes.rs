//! This node's part of each secondary index: one entry for each of its records that has the keys.
//!
//! Entries change in the same commit as their record, and never travel between copies. So hints,
//! repairs and moves keep indexes right without knowing them. A node may store records before it
//! learns of an index, so it answers for an index only after its own backfill.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use quorate_core::State;
use quorate_dynamodb::Schema;
use serde::{Deserialize, Serialize};

use super::{Batch, Stage, Store};
use crate::limits;
use crate::message::Reply;
use crate::model::{self, Entry, IndexId, Key, Record, Segment, Window, decode, encode};

const INDEX: u8 = b'x';
/// Bytes before an entry in the engine's key.
const PREFIX: usize = 9;
/// The smallest size class, so that most changes of an item leave its entries alone.
const CLASS_BYTES_MIN: usize = 2048;

/// The keys of each index.
pub(crate) type Definitions = BTreeMap<IndexId, Schema>;

/// The stored progress of a backfill.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Backfill {
    /// All records have their entries, up to this segment and the `since` of its place.
    Through(Segment, u64),
    Done,
}

pub(super) fn definitions(state: &State) -> Definitions {
    let of_tables = state.tables.tables.values().flat_map(|table| {
        table.indexes.iter().map(|(name, index)| {
            (IndexId { table: table.id, index: index.id }, model::index(name, index).schema)
        })
    });
    of_tables.collect()
}

impl Store {
    pub(crate) fn backfill(&self, index: IndexId) -> io::Result<Option<Backfill>> {
        self.engine.get(&stored(index, &[]))?.map(|bytes| decode(&bytes)).transpose()
    }

    /// The indexes of which the engine holds anything, including deleted ones.
    pub(crate) fn stored_indexes(&self) -> io::Result<Vec<IndexId>> {
        let (mut found, mut from) = (Vec::new(), Some(vec![INDEX]));
        while let Some(start) = from.take() {
            self.engine.scan(&start, &[INDEX + 1], false, &mut |key, _| {
                let [_, ids @ ..] =
                    key.first_chunk::<PREFIX>().ok_or(io::ErrorKind::InvalidData)?;
                let ids = u64::from_be_bytes(*ids);
                let index = IndexId { table: (ids >> 32) as u32, index: ids as u32 };
                found.push(index);
                from = Some(end(index));
                Ok(false)
            })?;
        }
        Ok(found)
    }

    /// Answers [`Request::Entries`](crate::message::Request::Entries).
    pub(super) fn entries(
        &self,
        layout: u64,
        index: IndexId,
        window: &Window,
        limit: usize,
    ) -> Result<Reply, Reply> {
        let failed = |error| {
            self.fail(&error);
            Reply::Failed
        };
        let admit = || match self.copies() {
            copies if copies.layout > layout => Err(Reply::Outdated(copies.layout)),
            copies if copies.layout == layout && self.indexes().contains_key(&index) => Ok(copies),
            _ => Err(Reply::NotReady),
        };
        let copies = admit()?;
        if self.backfill(index).map_err(failed)? != Some(Backfill::Done) {
            return Err(Reply::NotReady);
        }
        let (mut entries, mut until, mut visited, mut bytes) = (Vec::new(), None, 0, 0);
        let mut visit = |key: &[u8], class: &[u8]| {
            let (entry, since) =
                key[PREFIX..].split_last_chunk().ok_or(io::ErrorKind::InvalidData)?;
            let (entry, since) = (Entry(Bytes::copy_from_slice(entry)), u64::from_be_bytes(*since));
            // A former place can have the same entry, and the answer must cover both.
            if until.as_ref().is_some_and(|until| *until != entry) {
                return Ok(false);
            }
            let copy = copies.ranges.get(&entry.key().range());
            if copy.is_some_and(|copy| copy.since == since && copy.stage == Stage::Complete) {
                bytes += decode::<usize>(class)?;
                entries.push(entry.clone());
            }
            visited += 1;
            let is_full = entries.len() >= limit || bytes >= limits::PAGE_BYTES_MAX;
            until = (is_full || visited >= limits::ENTRIES_VISITED_MAX).then_some(entry);
            Ok(true)
        };
        let [from, to] = [&window.from, &window.to].map(|bound| stored(index, &bound.0));
        self.engine.scan(&from, &to, window.reverse, &mut visit).map_err(failed)?;
        // The sweeper may have removed entries meanwhile.
        admit().map(|_| Reply::Entries { entries, until })
    }
}

impl Batch<'_> {
    /// Replaces the entries of a record that changes.
    pub(super) fn reindex(
        &mut self,
        since: u64,
        key: &Key,
        old: Option<&Record>,
        new: Option<&Record>,
    ) {
        let table = key.segment().table;
        let of_table = IndexId { table, index: 0 }..=IndexId { table, index: u32::MAX };
        let is_promise = match (old, new) {
            (Some(Record::Register(a)), Some(Record::Register(b))) => a.value == b.value,
            _ => false,
        };
        if self.indexes.range(of_table.clone()).next().is_none() || is_promise {
            return;
        }
        // A damaged item has no entries, and must not block the write that replaces it.
        let items = [old, new].map(|record| Some((record?.item().ok()??, class(record?))));
        for (index, schema) in Arc::clone(&self.indexes).range(of_table) {
            let [old, new] = items.each_ref().map(|item| {
                let (item, class) = item.as_ref()?;
                Some((entry_key(*index, &Entry::of(schema, item, key)?, since), *class))
            });
            if old != new {
                self.changes.extend(old.map(|(key, _)| (key, None)));
                self.changes.extend(new.map(|(key, class)| (key, Some(encode(&class)))));
            }
        }
    }

    /// Adds the entry of a record that may be older than the index.
    pub(crate) fn backfill(&mut self, index: IndexId, since: u64, key: &Key) -> io::Result<()> {
        if let Some(schema) = self.indexes.get(&index)
            && let Some(record) = self.get(since, key)?.record
            && let Ok(Some(item)) = record.item()
            && let Some(entry) = Entry::of(schema, &item, key)
        {
            self.changes.insert(entry_key(index, &entry, since), Some(encode(&class(&record))));
        }
        Ok(())
    }

    pub(crate) fn set_backfill(&mut self, index: IndexId, progress: Backfill) {
        self.changes.insert(stored(index, &[]), Some(encode(&progress)));
    }

    /// Removes a page of a deleted index, from a position on. Returns the next position.
    pub(crate) fn discard_index(
        &mut self,
        index: IndexId,
        from: &[u8],
    ) -> io::Result<Option<Vec<u8>>> {
        let mut keys = Vec::new();
        if !self.indexes.contains_key(&index) {
            self.store.engine.scan(&stored(index, from), &end(index), false, &mut |key, _| {
                keys.push(key.to_vec());
                Ok(keys.len() < limits::PAGE_ITEMS_MAX)
            })?;
        }
        let next = keys.last().map(|last| last[PREFIX..].to_vec());
        self.changes.extend(keys.into_iter().map(|key| (key, None)));
        Ok(next)
    }
}

/// A record's size, rounded up. It lets a query bound its memory before it reads the items.
fn class(record: &Record) -> usize {
    record.bytes().max(CLASS_BYTES_MIN).next_power_of_two()
}

fn stored(id: IndexId, rest: &[u8]) -> Vec<u8> {
    [&[INDEX][..], &id.table.to_be_bytes(), &id.index.to_be_bytes(), rest].concat()
}

fn entry_key(id: IndexId, entry: &Entry, since: u64) -> Vec<u8> {
    let mut key = stored(id, &entry.0);
    key.extend(since.to_be_bytes());
    key
}

fn end(id: IndexId) -> Vec<u8> {
    stored(IndexId { index: id.index + 1, ..id }, &[])
}
