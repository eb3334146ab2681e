//! Versions order writes. Watermarks keep forgotten deletes in force.

use serde::{Deserialize, Serialize};

/// The place of a write among all writes to an item. No two writes have the same version.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Version {
    /// Microseconds since 1970, or one more than the newest time that the node has seen.
    pub(crate) time: u64,
    /// The incarnation of the node that created the version.
    pub(crate) incarnation: u32,
}

/// The point up to which a range has forgotten its deletes.
///
/// Each message with items carries the watermark under which they were read. A forgotten delete may
/// have removed any value that comes from a lower round and is not newer than `time`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Watermark {
    /// Grows whenever deletes are forgotten.
    pub(crate) round: u64,
    /// The time of the newest forgotten delete.
    pub(crate) time: u64,
}

impl Watermark {
    /// The lowest watermark that covers both watermarks.
    pub(crate) fn join(self, other: Self) -> Self {
        Self { round: self.round.max(other.round), time: self.time.max(other.time) }
    }
}
