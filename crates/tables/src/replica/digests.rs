//! Sums over the records of each bucket. Each write updates its bucket's sum in the same commit.

use std::collections::BTreeMap;

use quorate_core::tables::Range;
use serde::{Deserialize, Serialize};

use crate::model::{BUCKETS, Key, Record, Segment};

/// Sums over some records. Equal hashes mean equal records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Digest {
    pub(crate) hash: u64,
    pub(crate) bytes: u64,
    /// Records that applications see.
    pub(crate) items: u64,
    /// Records with a delete that could be forgotten.
    pub(crate) deletes: u64,
}

impl Digest {
    pub(super) fn of(key: &Key, record: &Record, stored: &[u8]) -> Self {
        Self {
            hash: key.hash_with(stored),
            bytes: (key.0.len() + stored.len()) as u64,
            items: record.is_live().into(),
            deletes: record.newest_delete().is_some().into(),
        }
    }

    /// The sums after `old` is replaced by `new`.
    pub(crate) fn replace(self, old: Self, new: Self) -> Self {
        Self {
            hash: self.hash ^ old.hash ^ new.hash,
            bytes: (self.bytes + new.bytes).saturating_sub(old.bytes),
            items: (self.items + new.items).saturating_sub(old.items),
            deletes: (self.deletes + new.deletes).saturating_sub(old.deletes),
        }
    }
}

/// The digests of all segments that have records, by segment and the `since` of their place.
#[derive(Default)]
pub(crate) struct Digests(BTreeMap<(Segment, u64), Sums>);

/// A segment's digest, and those of its buckets.
type Sums = (Digest, Box<[Digest; BUCKETS]>);

impl Digests {
    pub(crate) fn bucket(&self, since: u64, segment: Segment, bucket: usize) -> Digest {
        self.0.get(&(segment, since)).map_or_else(Digest::default, |(_, all)| all[bucket])
    }

    /// The hash of each bucket.
    pub(crate) fn hashes(&self, since: u64, segment: Segment) -> Vec<u64> {
        (0..BUCKETS).map(|bucket| self.bucket(since, segment, bucket).hash).collect()
    }

    /// The segments of one copy.
    pub(crate) fn of(&self, since: u64, range: Range) -> impl Iterator<Item = (Segment, Digest)> {
        let bound = |table, since| (Segment { range, table }, since);
        let all = self.0.range(bound(0, 0)..=bound(u32::MAX, u64::MAX));
        all.filter(move |((_, s), _)| *s == since).map(|((segment, _), sums)| (*segment, sums.0))
    }

    /// All segments, including those of copies that this node has given up.
    pub(crate) fn all(&self) -> Vec<(u64, Segment, Digest)> {
        self.0.iter().map(|((segment, since), sums)| (*since, *segment, sums.0)).collect()
    }

    pub(super) fn set(&mut self, since: u64, key: &Key, digest: Digest) {
        let empty = || (Digest::default(), Box::new([Digest::default(); BUCKETS]));
        let (total, buckets) = self.0.entry((key.segment(), since)).or_insert_with(empty);
        *total = total.replace(std::mem::replace(&mut buckets[key.bucket()], digest), digest);
        if total.bytes == 0 {
            self.0.remove(&(key.segment(), since));
        }
    }
}
