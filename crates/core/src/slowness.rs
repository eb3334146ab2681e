//! Lasting slowness of lines and disks, and what it does to a change of writer.
//!
//! Slowness makes a step slow, never impossible: a wait for other nodes [grows](Slowness::stretch)
//! with the round trips and flushes that they report. Only a lease cannot grow, and PostgreSQL has
//! timeouts of its own. Beyond those, a node has an [`Obstacle`].

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::time::Duration;

use crate::NodeId;
use crate::authority::lease::LeaseTiming;
use crate::coordinator::ClusterView;
use crate::health::heartbeat_every;
use crate::human_readable::seconds;

/// Round trips in a row from a writer's crash to the next commit: the resignation, the term, the
/// reports, the grant, a standby's new stream, the marker and the commit itself.
pub const FAILOVER_ROUND_TRIPS: u32 = 14;
/// Flushes in a row in that time: two for each Raft entry and for a promise, and PostgreSQL's for
/// the new timeline on the winner and on a standby.
pub const FAILOVER_FLUSHES: u32 = 22;
/// The slowest flush that a failover bears. A standby needs four in a row to begin a WAL segment,
/// and a stream that is silent for ten seconds ends.
pub const FLUSH_MAX: Duration = Duration::from_secs(2);

/// The most round trips and flushes in one wait for another node: a standby's new stream has them.
const WAIT_STEPS: u32 = 12;
/// The most that one round trip or flush adds to waits, so that a broken node delays no decision
/// for long.
const STEP_MAX: Duration = Duration::from_secs(3);
/// Measurements from which [`Lasting`] takes the least.
const SAMPLES: usize = 3;

/// The longest round trip and the longest flush among some nodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Slowness {
    /// Between two of them.
    pub round_trip: Duration,
    /// On one of them.
    pub flush: Duration,
}

impl Slowness {
    /// That of the nodes that are heard.
    pub fn of(view: &ClusterView<'_>) -> Self {
        Self::among(view, view.state.nodes.keys().copied())
    }

    /// That of these nodes, as far as they are heard.
    pub fn among(view: &ClusterView<'_>, nodes: impl Iterator<Item = NodeId>) -> Self {
        let nodes: Vec<NodeId> = nodes.filter(|node| view.hears(*node)).collect();
        let trips = nodes.iter().flat_map(|a| nodes.iter().map(|b| round_trip(view, *a, *b)));
        let flushes = nodes.iter().map(|node| flush(view, *node));
        Self {
            round_trip: trips.max().unwrap_or_default().min(STEP_MAX),
            flush: flushes.max().unwrap_or_default().min(STEP_MAX),
        }
    }

    /// The time for which a node waits until another has flushed something.
    pub fn step(self) -> Duration {
        self.round_trip + self.flush
    }

    /// The time of a commit from another node's gateway.
    pub fn commit(self) -> Duration {
        2 * self.step()
    }

    /// How long to wait for something that takes `usual` at most on quick lines and disks.
    pub fn stretch(self, usual: Duration) -> Duration {
        usual + self.step() * WAIT_STEPS
    }

    /// What it adds to a failover.
    pub fn failover(self) -> Duration {
        self.round_trip * FAILOVER_ROUND_TRIPS + self.flush * FAILOVER_FLUSHES
    }
}

/// The round trips between the nodes. Every node has the same figures, from the heartbeats.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RoundTrips(BTreeMap<(NodeId, NodeId), Duration>);

impl RoundTrips {
    /// As the nodes have last reported them.
    pub fn of(view: &ClusterView<'_>) -> Self {
        let mut all = Self::default();
        for a in view.state.nodes.keys() {
            for b in view.state.nodes.keys().filter(|b| *b > a) {
                all.set(*a, *b, round_trip(view, *a, *b));
            }
        }
        all
    }

    /// Records the round trip between two nodes.
    pub fn set(&mut self, a: NodeId, b: NodeId, time: Duration) {
        self.0.insert((a.min(b), a.max(b)), time.min(STEP_MAX));
    }

    /// Zero if unknown, and from a node to itself.
    pub fn between(&self, a: NodeId, b: NodeId) -> Duration {
        self.0.get(&(a.min(b), a.max(b))).copied().unwrap_or_default()
    }
}

/// The least of the last measurements, so that a single slow one means nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lasting(VecDeque<Duration>);

impl Lasting {
    /// Adds a measurement.
    pub fn note(&mut self, took: Duration) {
        self.0.truncate(SAMPLES - 1);
        self.0.push_front(took);
    }

    /// Zero without a measurement.
    pub fn get(&self) -> Duration {
        self.0.iter().min().copied().unwrap_or_default()
    }
}

/// The longest round trip at which a writer keeps its lease: the answer to the next heartbeat must
/// arrive before the lease from the last one ends.
pub fn round_trip_max(suspect_after: Duration) -> Duration {
    LeaseTiming::of(suspect_after).usable().saturating_sub(heartbeat_every(suspect_after))
}

/// Slowness beyond what a failover bears.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Obstacle {
    Line { between: (NodeId, NodeId), round_trip: Duration, max: Duration },
    Disk { node: NodeId, flush: Duration },
}

impl Obstacle {
    pub(crate) fn of_line(view: &ClusterView<'_>, a: NodeId, b: NodeId) -> Option<Self> {
        let (round_trip, max) = (round_trip(view, a, b), round_trip_max(view.suspect_after()));
        (round_trip > max).then_some(Self::Line { between: (a.min(b), a.max(b)), round_trip, max })
    }

    pub(crate) fn of_disk(view: &ClusterView<'_>, node: NodeId) -> Option<Self> {
        let flush = flush(view, node);
        (flush > FLUSH_MAX).then_some(Self::Disk { node, flush })
    }

    /// Why `node` could not become the writer and stay it, without the vote of `lost`.
    pub(crate) fn of_writer(
        view: &ClusterView<'_>,
        node: NodeId,
        lost: Option<NodeId>,
    ) -> Option<Self> {
        let voters = view.voters.iter().copied().filter(|voter| Some(*voter) != lost);
        let of_voter = |it| Self::of_line(view, node, it).or_else(|| Self::of_disk(view, it));
        let obstacles: Vec<_> = voters.filter(|it| view.hears(*it)).map(of_voter).collect();
        let usable = obstacles.iter().filter(|obstacle| obstacle.is_none()).count();
        let first = obstacles.into_iter().flatten().next();
        Self::of_disk(view, node).or(first.filter(|_| 2 * usable <= view.voters.len()))
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Line { between: (a, b), round_trip, max } => write!(
                f,
                "a round trip between {a} and {b} takes {}, and a writer's lease bears {} at most",
                seconds(round_trip),
                seconds(max)
            ),
            Self::Disk { node, flush } => write!(
                f,
                "{node}'s disk needs {} for each flush, and a failover bears {} at most",
                seconds(flush),
                seconds(FLUSH_MAX)
            ),
        }
    }
}

/// The greater of both ends' measurements.
fn round_trip(view: &ClusterView<'_>, a: NodeId, b: NodeId) -> Duration {
    let reported = |by, to| view.status(by)?.symptoms.round_trips_ms.get(&to).copied();
    Duration::from_millis(reported(a, b).max(reported(b, a)).unwrap_or_default())
}

fn flush(view: &ClusterView<'_>, node: NodeId) -> Duration {
    view.status(node).map(|status| status.symptoms.flush()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_slowness_counts() {
        let mut lasting = Lasting::default();
        let after = [1, 900, 800, 850, 2].map(|ms| {
            lasting.note(Duration::from_millis(ms));
            lasting.get().as_millis()
        });
        assert_eq!(after, [1, 1, 1, 800, 2]);
    }

    #[test]
    fn every_allowed_lease_bears_300_ms() {
        let max = |ms| round_trip_max(Duration::from_millis(ms)).as_millis();
        assert_eq!([300, 1000, 60_000].map(max), [322, 1192, 1192]);
    }
}
