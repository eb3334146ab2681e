//! The entries of secondary indexes, whose byte order is the order of a query.
//!
//! ```text
//! spread | index's partition key, 0, 0 | index's sort key, 0, 0 | item's key, 0, 0
//! ```
//!
//! A zero within a part is written as 0, 255. So no entry begins with another one. `spread` is a
//! hash of the partition key, by which a parallel scan divides the index.

use std::ops::Bound;

use bytes::Bytes;
use quorate_dynamodb::{self as dynamodb, Item, Schema};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::Key;

/// One index of one table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct IndexId {
    pub(crate) table: u32,
    pub(crate) index: u32,
}

/// An item's place in an index, or a bound between places.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Entry(pub(crate) Bytes);

/// The entries from `from` (inclusive) to `to` (exclusive), and the direction of reading.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Window {
    pub(crate) from: Entry,
    pub(crate) to: Entry,
    pub(crate) reverse: bool,
}

impl Entry {
    /// An item's entry. `None` if the item lacks a key of the index, or has one that does not fit.
    pub(crate) fn of(index: &Schema, item: &Item, key: &Key) -> Option<Self> {
        index.key_of(item).ok().map(|indexed| Self::new(&indexed, key))
    }

    pub(crate) fn new(indexed: &dynamodb::Key, key: &Key) -> Self {
        Self::join(&[&indexed.hash, &indexed.range, &key.0])
    }

    /// The key of the entry's item.
    pub(crate) fn key(&self) -> Key {
        let (mut bytes, mut part, mut key) = (self.0.iter().skip(1), 0, Vec::new());
        while let Some(&byte) = bytes.next() {
            if byte == 0 && bytes.next() == Some(&0) {
                part += 1;
            } else if part == 2 {
                key.push(byte);
            }
        }
        Key(key.into())
    }

    fn join(parts: &[&[u8]]) -> Self {
        let mut bytes = Vec::with_capacity(parts.iter().map(|part| part.len() + 8).sum());
        bytes.push(xxh3_64(parts[0]).to_be_bytes()[0]);
        for part in parts {
            for &byte in *part {
                bytes.push(byte);
                if byte == 0 {
                    bytes.push(u8::MAX);
                }
            }
            bytes.extend([0, 0]);
        }
        Self(bytes.into())
    }

    /// The least bound above all entries that begin with these whole parts.
    fn end(&self) -> Self {
        Self([&self.0[..self.0.len().saturating_sub(1)], &[1]].concat().into())
    }
}

impl Window {
    /// The entries that meet a key condition.
    pub(crate) fn of(span: &dynamodb::Span) -> Self {
        let all = Entry::join(&[&span.hash]);
        let at = |range: &[u8]| Entry::join(&[&span.hash, range]);
        let from = match &span.from {
            Bound::Included(range) => at(range),
            Bound::Excluded(range) => at(range).end(),
            Bound::Unbounded => all.clone(),
        };
        let to = match &span.to {
            Bound::Included(range) => at(range).end(),
            Bound::Excluded(range) => at(range),
            Bound::Unbounded => all.end(),
        };
        Self { from, to, reverse: span.reverse }
    }

    /// One segment of a parallel scan.
    pub(crate) fn segment(part: u32, parts: u32) -> Self {
        let bound = |part: u32| match u8::try_from((256 * part).div_ceil(parts)) {
            Ok(spread) => Entry(vec![spread].into()),
            Err(_) => Entry(vec![u8::MAX; dynamodb::limits::HASH_KEY_BYTES_MAX + 2].into()),
        };
        Self { from: bound(part), to: bound(part + 1), reverse: false }
    }

    pub(crate) fn contains(&self, entry: &Entry) -> bool {
        self.from <= *entry && *entry < self.to
    }

    /// The entries up to and with `last` in the direction of reading, and the remaining ones.
    pub(crate) fn split(&self, last: &Entry) -> (Self, Self) {
        let bound = if self.reverse { last.clone() } else { last.end() };
        let low = Self { to: bound.clone(), ..self.clone() };
        let high = Self { from: bound, ..self.clone() };
        if self.reverse { (high, low) } else { (low, high) }
    }
}
