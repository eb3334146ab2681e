//! Up to which moment a follower has all of the leader's commits.

use std::collections::VecDeque;

use crate::limits::LEADER_ENDS_MAX;
use crate::{Lsn, Moment};

/// Positions of the leader, oldest first. Every commit that was acknowledged before a moment lies
/// before its position.
#[derive(Debug, Clone, Default)]
pub struct LeaderEnds(VecDeque<(Lsn, Moment)>);

impl LeaderEnds {
    /// Adds a position.
    pub fn note(&mut self, end: Lsn, at: Moment) {
        if self.0.iter().any(|known| known.0 == end && known.1 >= at) {
            return;
        }
        self.0.retain(|known| known.0 != end);
        if self.0.len() >= LEADER_ENDS_MAX {
            // A follower that is far behind needs old positions, but not each of them.
            self.0 = self.0.iter().step_by(2).copied().collect();
        }
        self.0.push_back((end, at));
    }

    /// The furthest position.
    pub fn end(&self) -> Option<Lsn> {
        self.0.iter().map(|(end, _)| *end).max()
    }

    /// The last moment from before which a copy has every commit. `None`: unknown.
    pub fn complete_until(&self, replayed: Lsn) -> Option<Moment> {
        self.0.iter().filter(|(end, _)| *end <= replayed).map(|(_, at)| *at).max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_never_called_more_recent_than_it_is() {
        let mut ends = LeaderEnds::default();
        (10..5000).for_each(|n| ends.note(Lsn(n), Moment(n)));
        assert!(ends.0.len() <= LEADER_ENDS_MAX);
        assert_eq!(ends.complete_until(Lsn(9)), None);
        assert!((10..5000).all(|n| ends.complete_until(Lsn(n)).is_some_and(|at| at.0 <= n)));
        ends.note(Lsn(4999), Moment(9000));
        assert_eq!(ends.complete_until(Lsn(4999)), Some(Moment(9000)));
    }
}
