//! Keys, whose byte order groups items by range, table and bucket.
//!
//! ```text
//! N | partition | table (4) | bucket | length (2) | partition key | sort key
//! ```

use bytes::Bytes;
use quorate_core::tables::{Range, Table};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// Buckets of a segment. Anti-entropy compares a bucket's items only if its digests differ.
pub(crate) const BUCKETS: usize = 64;

/// The items of one table in one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Segment {
    pub(crate) range: Range,
    pub(crate) table: u32,
}

/// The key of an item, or a bound between keys.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Key(pub(crate) Bytes);

impl Segment {
    pub(crate) fn new(table: &Table, partition: u8) -> Self {
        Self { range: Range { n: table.n, partition }, table: table.id }
    }

    /// The bound before a bucket's keys. Bucket [`BUCKETS`] is the end of the segment.
    pub(crate) fn bucket(self, bucket: usize) -> Key {
        let [a, b, c, d] = self.table.to_be_bytes();
        Key(vec![self.range.n, self.range.partition, a, b, c, d, bucket as u8].into())
    }
}

impl Key {
    /// Items with the same partition key are neighbours, in the order of their sort keys.
    pub(crate) fn new(table: &Table, hash: &[u8], range: &[u8]) -> Self {
        let [partition, bucket, ..] = xxh3_64(hash).to_be_bytes();
        let start = Segment::new(table, partition).bucket(usize::from(bucket) % BUCKETS);
        Self([&start.0[..], &(hash.len() as u16).to_be_bytes(), hash, range].concat().into())
    }

    pub(crate) fn segment(&self) -> Segment {
        let table = u32::from_be_bytes([2, 3, 4, 5].map(|at| self.byte(at)));
        Segment { range: self.range(), table }
    }

    pub(crate) fn range(&self) -> Range {
        Range { n: self.byte(0), partition: self.byte(1) }
    }

    pub(crate) fn bucket(&self) -> usize {
        usize::from(self.byte(6)) % BUCKETS
    }

    /// The least bound above this key.
    pub(crate) fn successor(&self) -> Self {
        Self([&self.0[..], &[0]].concat().into())
    }

    /// The least bound above all keys that begin with this one.
    pub(crate) fn prefix_end(&self) -> Self {
        let last = self.0.iter().rposition(|byte| *byte != u8::MAX).unwrap_or(0);
        Self([&self.0[..last], &[self.byte(last).saturating_add(1)]].concat().into())
    }

    /// A hash of this key and a stored record.
    pub(crate) fn hash_with(&self, record: &[u8]) -> u64 {
        xxh3_64_with_seed(record, xxh3_64(&self.0))
    }

    fn byte(&self, at: usize) -> u8 {
        self.0.get(at).copied().unwrap_or_default()
    }
}
