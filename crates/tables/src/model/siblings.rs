//! An item of a `keep-all` table: concurrent values, distinguished by a dotted version vector.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Version;

/// The writes that a reader has seen: for each incarnation, all writes up to this time.
pub(crate) type Context = BTreeMap<u32, u64>;

/// The values that no write has replaced yet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Siblings {
    pub(crate) seen: Context,
    pub(crate) values: BTreeMap<Version, Bytes>,
}

impl Siblings {
    /// The write that deletes the values of a context.
    pub(crate) fn delete(seen: Context) -> Self {
        Self { seen, values: BTreeMap::new() }
    }

    /// Adds a value. Only a copy may append, with a version of its own. The copy holds all its
    /// earlier values of the item, so the vector covers no unseen write.
    pub(crate) fn append(&mut self, version: Version, value: Bytes) {
        self.seen.insert(version.incarnation, version.time);
        self.values.insert(version, value);
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        self.values.retain(|dot, _| other.values.contains_key(dot) || !other.has_seen(*dot));
        for (dot, value) in &other.values {
            if !self.has_seen(*dot) {
                self.values.insert(*dot, value.clone());
            }
        }
        for (incarnation, time) in &other.seen {
            let seen = self.seen.entry(*incarnation).or_default();
            *seen = (*seen).max(*time);
        }
    }

    fn has_seen(&self, dot: Version) -> bool {
        self.seen.get(&dot.incarnation).is_some_and(|time| *time >= dot.time)
    }
}
