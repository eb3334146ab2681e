//! Lasting slowness: distant nodes and slow disks, and the time that a cluster may lose to them.
//! It is no fault, so the repair of a fault does not end it.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::random::Random;

/// The longest round trip at which Quorate must work with its default settings.
pub const ROUND_TRIP_MAX: Duration = Duration::from_millis(300);
/// The longest such flush.
pub const FLUSH_MAX: Duration = Duration::from_secs(1);

/// A failover needs about 15 of Quorate's flushes in a row. It gets twice as many, because a vote
/// may split, and because a cluster with a witness must also change its commit rule.
const FAILOVER: Steps = Steps { round_trips: 60, own_flushes: 30, wal_flushes: 20 };
/// A cold login and a commit. On each of two nodes, the commit may wait for an earlier flush.
const ANSWER: Steps = Steps { round_trips: 20, own_flushes: 0, wal_flushes: 4 };
/// The rest of a driver's pass through all ways to write, and a whole one. DBD::Pg needs about 100
/// round trips for a pass, because it prepares and frees each statement. A pass has eight commits.
const DRIVER_PASSES: Steps = Steps { round_trips: 300, own_flushes: 0, wal_flushes: 64 };
/// One in so many drawn times is the longest, because deadlines fail there first.
const LONGEST_ONE_IN: usize = 4;
/// One in so many draws of slow disks includes PostgreSQL. Few commits fit into such a round.
const POSTGRES_ONE_IN: usize = 3;

/// How slow a cluster's lines and disks are. The default is full speed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Slowness {
    /// By pair of nodes, the lesser name first.
    round_trips: BTreeMap<(String, String), Duration>,
    flushes: BTreeMap<String, Duration>,
    includes_postgres: bool,
}

/// The slow steps that some work may take, one after the other.
struct Steps {
    round_trips: u32,
    own_flushes: u32,
    wal_flushes: u32,
}

impl Slowness {
    /// Each of these nodes is so far from each other one.
    pub fn apart(nodes: &[&str], round_trip: Duration) -> Self {
        let round_trips = pairs(nodes).into_iter().map(|pair| (pair, round_trip)).collect();
        Self { round_trips, ..Self::default() }
    }

    /// Each of Quorate's own flushes takes so long on these nodes.
    pub fn flushing(nodes: &[&str], flush: Duration) -> Self {
        let flushes = nodes.iter().map(|node| ((*node).to_owned(), flush)).collect();
        Self { flushes, ..Self::default() }
    }

    /// The same, and each of PostgreSQL's flushes of WAL too.
    pub fn flushing_wal(nodes: &[&str], flush: Duration) -> Self {
        Self { includes_postgres: true, ..Self::flushing(nodes, flush) }
    }

    /// Draws lines that are equal, long for one node only, or all different; and disks that are
    /// quick, equally slow, or all different.
    pub fn draw(nodes: &[&str], random: &mut Random) -> Self {
        let mut drawn = Self::apart(nodes, draw_time(ROUND_TRIP_MAX, random));
        let layout = random.below(3);
        let far = *random.pick(nodes);
        for ((one, other), round_trip) in &mut drawn.round_trips {
            match layout {
                0 => *round_trip = draw_time(ROUND_TRIP_MAX, random),
                1 if one != far && other != far => *round_trip = Duration::from_millis(1),
                _ => {}
            }
        }
        drawn.flushes = match random.below(3) {
            0 => return drawn,
            1 => Self::flushing(nodes, draw_time(FLUSH_MAX, random)).flushes,
            _ => nodes.iter().map(|it| ((*it).to_owned(), draw_time(FLUSH_MAX, random))).collect(),
        };
        drawn.includes_postgres = random.below(POSTGRES_ONE_IN) == 0;
        drawn
    }

    /// How much longer than at full speed a failover may take.
    pub fn added_to_failover(&self) -> Duration {
        self.time_of(&FAILOVER)
    }

    /// How much longer than at full speed a new client may wait for an answer.
    pub fn added_to_answer(&self) -> Duration {
        self.time_of(&ANSWER)
    }

    /// How much longer than at full speed a real driver may take to write in each way.
    pub(crate) fn added_to_driver_passes(&self) -> Duration {
        self.time_of(&DRIVER_PASSES)
    }

    pub(crate) fn round_trip(&self, one: &str, other: &str) -> Duration {
        let pair = (one.min(other).to_owned(), one.max(other).to_owned());
        self.round_trips.get(&pair).copied().unwrap_or_default()
    }

    /// The time of each of Quorate's flushes on a node.
    pub(crate) fn own_flush(&self, node: &str) -> Duration {
        self.flushes.get(node).copied().unwrap_or_default()
    }

    /// The time of each of PostgreSQL's flushes of WAL on a node.
    pub(crate) fn wal_flush(&self, node: &str) -> Duration {
        if self.includes_postgres { self.own_flush(node) } else { Duration::ZERO }
    }

    /// Counts the slowest line and disk, because a majority may need them after a loss.
    fn time_of(&self, steps: &Steps) -> Duration {
        let round_trip = self.round_trips.values().copied().max().unwrap_or_default();
        let flush = self.flushes.values().copied().max().unwrap_or_default();
        let wal_flushes = if self.includes_postgres { steps.wal_flushes } else { 0 };
        round_trip * steps.round_trips + flush * (steps.own_flushes + wal_flushes)
    }
}

fn pairs(nodes: &[&str]) -> Vec<(String, String)> {
    let all = nodes.iter().flat_map(|one| nodes.iter().map(move |other| (*one, *other)));
    let ordered = all.filter(|(one, other)| one < other);
    ordered.map(|(one, other)| (one.to_owned(), other.to_owned())).collect()
}

fn draw_time(longest: Duration, random: &mut Random) -> Duration {
    if random.below(LONGEST_ONE_IN) == 0 {
        return longest;
    }
    Duration::from_millis(random.between(1, longest.as_millis() as u64))
}

impl fmt::Display for Slowness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |items: Vec<String>| {
            if items.is_empty() { "at full speed".to_owned() } else { items.join(", ") }
        };
        let lines = self.round_trips.iter();
        let lines = lines.map(|((a, b), time)| format!("{a}-{b} {} ms", time.as_millis()));
        let disks = self.flushes.iter().map(|(it, time)| format!("{it} {} ms", time.as_millis()));
        let whose = if self.includes_postgres { "Quorate's and PostgreSQL's" } else { "Quorate's" };
        write!(f, "round trips {}; ", list(lines.collect()))?;
        write!(f, "{whose} flushes {}", list(disks.collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn draws_repeat_and_reach_the_limits_and_every_kind() {
        let draw = |seed| Slowness::draw(&["n1", "n2", "w1"], &mut Random::new(seed));
        assert_eq!(draw(7), draw(7));
        let all: Vec<_> = (0..100).map(draw).collect();
        let round_trips = || all.iter().map(|it| it.round_trip("w1", "n1"));
        assert_eq!(round_trips().min(), Some(Duration::from_millis(1)));
        assert_eq!(round_trips().max(), Some(ROUND_TRIP_MAX));
        assert_eq!(all.iter().map(|it| it.wal_flush("n1")).max(), Some(FLUSH_MAX));
        assert!(all.iter().any(|it| it.round_trip("n1", "n2") != it.round_trip("n1", "w1")));
        assert!(all.iter().any(|it| it.own_flush("n1") != it.own_flush("w1")));
        assert!(all.iter().any(|it| it.own_flush("n1") > it.wal_flush("n1")));
    }

    #[test]
    fn only_slowness_extends_a_limit() {
        assert_eq!(Slowness::default().added_to_failover(), Duration::ZERO);
        let far = Slowness::apart(&["n1", "n2"], ROUND_TRIP_MAX);
        assert_eq!(far.added_to_failover(), Duration::from_secs(18));
        let throttled = Slowness::flushing(&["n2"], FLUSH_MAX);
        assert_eq!(throttled.added_to_failover(), Duration::from_secs(30));
    }
}
