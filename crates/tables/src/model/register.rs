//! An item of a `conditional` table: the state of a Paxos acceptor.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Version, Watermark};

/// One copy's promised ballot, accepted ballot and accepted value. Ballots are versions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Register {
    pub(crate) promised: Version,
    pub(crate) accepted: Version,
    pub(crate) value: Option<Bytes>,
}

impl Register {
    /// If `ballot` is too low, returns the time that a new ballot must exceed. A forgotten item has
    /// lost its promise, so the watermark replaces the promise.
    pub(crate) fn outbids(&self, ballot: Version, watermark: Watermark) -> Option<u64> {
        let is_low = ballot < self.promised || ballot.time <= watermark.time;
        is_low.then(|| self.promised.time.max(watermark.time))
    }

    /// Whether no higher ballot is under way here. A value is chosen if a majority of the copies
    /// are settled and equal.
    pub(crate) fn is_settled(&self) -> bool {
        self.promised == self.accepted
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        self.promised = self.promised.max(other.promised);
        if other.accepted > self.accepted {
            (self.accepted, self.value) = (other.accepted, other.value.clone());
        }
    }
}
