//! What the clients saw, and the figures that follow from it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// The time over which a rate after an event is taken.
pub(super) const WINDOW: Duration = Duration::from_secs(5);
/// Transactions are counted in steps of this length, because there are millions.
const STEP: Duration = Duration::from_millis(50);

pub(super) struct Record {
    began: Instant,
    /// The transactions that ended in each step.
    transactions: Vec<u32>,
    pub(super) writes: Vec<Write>,
    /// By SQLSTATE.
    pub(super) errors: BTreeMap<String, usize>,
}

/// An acknowledged row of the light writer.
pub(super) struct Write {
    pub(super) id: i64,
    pub(super) begun: Instant,
    pub(super) ended: Instant,
    /// Differs between servers, and between two starts of one.
    pub(super) server: String,
}

impl Record {
    pub(super) fn new(began: Instant) -> Self {
        Self { began, transactions: Vec::new(), writes: Vec::new(), errors: BTreeMap::new() }
    }

    pub(super) fn count_transaction(&mut self, at: Instant) {
        let step = self.step(at);
        self.transactions.resize(self.transactions.len().max(step + 1), 0);
        self.transactions[step] += 1;
    }

    /// Transactions a second.
    pub(super) fn rate(&self, from: Instant, to: Instant) -> f64 {
        let steps = (self.step(to) - self.step(from)).max(1);
        let count: u32 = self.transactions.iter().skip(self.step(from)).take(steps).sum();
        f64::from(count) / (STEP * steps as u32).as_secs_f64()
    }

    /// The beginning of the first whole [`WINDOW`] between two moments that has this rate.
    pub(super) fn reaches(&self, rate: f64, from: Instant, to: Instant) -> Option<Instant> {
        let beginnings = (0..).map(|steps| from + STEP * steps);
        beginnings
            .take_while(|at| *at + WINDOW <= to)
            .find(|at| self.rate(*at, *at + WINDOW) >= rate)
    }

    /// When another server than the one before `event` first acknowledged a row.
    pub(super) fn resumed(&self, event: Instant) -> Option<Instant> {
        let (before, after) =
            self.writes.split_at(self.writes.partition_point(|it| it.ended <= event));
        let former = &before.last()?.server;
        after.iter().find(|it| it.server != *former).map(|it| it.ended)
    }

    /// The longest time without an acknowledged row, of those that end between two moments.
    pub(super) fn pause(&self, from: Instant, to: Instant) -> Duration {
        let pairs = self.writes.windows(2).filter(|it| from < it[1].ended && it[1].ended <= to);
        pairs.map(|it| it[1].ended - it[0].ended).max().unwrap_or(to - from)
    }

    /// The 99th percentile of the light writer's latency.
    pub(super) fn p99(&self, from: Instant, to: Instant) -> Option<Duration> {
        let writes = self.writes.iter().filter(|it| (from..=to).contains(&it.ended));
        let mut times: Vec<_> = writes.map(|it| it.ended - it.begun).collect();
        times.sort();
        times.get((times.len() * 99).div_ceil(100).checked_sub(1)?).copied()
    }

    /// How many rows were acknowledged before `until`, but are not among these.
    pub(super) fn missing(&self, rows: &BTreeSet<i64>, until: Instant) -> usize {
        self.writes.iter().filter(|it| it.ended < until && !rows.contains(&it.id)).count()
    }

    fn step(&self, at: Instant) -> usize {
        ((at - self.began).as_millis() / STEP.as_millis()) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn the_pause_includes_a_commit_of_the_former_writer_that_is_confirmed_late() {
        let mut record = Record::new(Instant::now());
        let at = |ms: u32| record.began + MS * ms;
        let writes = [(1, 10, "a"), (2, 30, "a"), (3, 900, "a"), (4, 920, "b"), (5, 5000, "b")];
        for (id, ms, server) in writes {
            let (begun, ended) = (at(ms - id), at(ms));
            record.writes.push(Write { id: id.into(), begun, ended, server: server.to_owned() });
        }
        assert_eq!(record.resumed(at(40)), Some(at(920)));
        assert_eq!(record.resumed(at(930)), None);
        assert_eq!(record.pause(at(40), at(920)), MS * 870);
        assert_eq!(record.p99(at(0), at(40)), Some(MS * 2));
        assert_eq!(record.missing(&BTreeSet::from([1, 2, 4]), at(1000)), 1);
    }

    #[test]
    fn a_rate_counts_only_after_a_whole_window() {
        let began = Instant::now();
        let (mut record, at) = (Record::new(began), |ms: u32| began + MS * ms);
        let slow_then_fast = (0..10_000).step_by(10).chain((10_000..20_000).step_by(5));
        slow_then_fast.for_each(|ms| record.count_transaction(at(ms)));
        assert_eq!(record.rate(at(0), at(5000)), 100.0);
        assert_eq!(record.reaches(180.0, at(0), at(13_000)), None);
        assert_eq!(record.reaches(180.0, at(0), at(20_000)), Some(at(9000)));
    }
}
