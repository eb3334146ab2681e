//! History of a standby's lag, in fixed memory: the last minutes in detail, older times less
//! exactly.

use std::collections::VecDeque;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::limits::{LAG_LEVELS, LAG_POINTS_ASKED_MAX};
use crate::state::WallMillis;

/// The worst lag of a standby in an interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "LagPoint")]
pub struct Point {
    /// The beginning of the interval, by the wall clock of the recording node.
    pub at: WallMillis,
    /// Age of the oldest WAL not replayed, in milliseconds.
    pub replay_ms: u64,
    /// Age of the oldest WAL not on the standby's disk, in milliseconds.
    pub disk_ms: u64,
    /// Bytes of WAL not replayed.
    pub bytes: u64,
}

impl Point {
    /// The greater figures of both, with the time of this one.
    fn worse(self, other: Self) -> Self {
        Self {
            at: self.at,
            replay_ms: self.replay_ms.max(other.replay_ms),
            disk_ms: self.disk_ms.max(other.disk_ms),
            bytes: self.bytes.max(other.bytes),
        }
    }
}

/// Percentiles of a standby's replay lag, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Percentiles {
    /// The median.
    pub p50_ms: u64,
    /// The 95th percentile.
    pub p95_ms: u64,
    /// The 99th percentile.
    pub p99_ms: u64,
    /// The maximum.
    pub max_ms: u64,
}

/// The history of one standby.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// From the finest to the coarsest, each with the newest point last.
    levels: [VecDeque<Point>; LAG_LEVELS.len()],
}

impl History {
    /// Adds a point. If the clock was set back, the point is merged into the last one.
    pub fn add(&mut self, point: Point) {
        for (level, (every, most)) in self.levels.iter_mut().zip(LAG_LEVELS) {
            let period = every.as_millis() as u64;
            match level.back_mut() {
                Some(last) if point.at < last.at + period => *last = last.worse(point),
                Some(_) | None => {
                    let at = point.at - point.at % period;
                    level.push_back(Point { at, ..point });
                }
            }
            if level.len() > most {
                level.pop_front();
            }
        }
    }

    /// The last point.
    pub fn last(&self) -> Option<Point> {
        self.levels[0].back().copied()
    }

    /// At most `most` points from `from` on, as fine as the history reaches back. If there are more
    /// points, neighbours are merged.
    pub fn since(&self, from: WallMillis, most: usize) -> Vec<Point> {
        let reaches = |level: &&VecDeque<Point>| level.front().is_some_and(|p| p.at <= from);
        let oldest = |level: &&VecDeque<Point>| level.front().map_or(WallMillis::MAX, |p| p.at);
        let finest = self.levels.iter().find(reaches);
        // No level reaches back so far. Take the finest of those that reach farthest.
        let Some(level) = finest.or_else(|| self.levels.iter().min_by_key(oldest)) else {
            return Vec::new();
        };
        let first = level.partition_point(|p| p.at < from);
        let most = most.clamp(1, LAG_POINTS_ASKED_MAX);
        let share = (level.len() - first).div_ceil(most).max(1);
        let points: Vec<Point> = level.range(first..).copied().collect();
        points
            .chunks(share)
            .filter_map(|chunk| chunk.iter().copied().reduce(Point::worse))
            .collect()
    }

    /// Percentiles from a moment on, of the finest level.
    pub fn percentiles(&self, from: WallMillis) -> Percentiles {
        let recent = self.levels[0].iter().filter(|p| p.at >= from);
        let mut late: Vec<u64> = recent.map(|p| p.replay_ms).collect();
        late.sort_unstable();
        let at = |part: usize| late.get((late.len() * part / 100).min(late.len().max(1) - 1));
        let at = |part| at(part).copied().unwrap_or_default();
        Percentiles {
            p50_ms: at(50),
            p95_ms: at(95),
            p99_ms: at(99),
            max_ms: late.last().copied().unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn point(at: WallMillis, replay_ms: u64) -> Point {
        Point { at, replay_ms, disk_ms: replay_ms / 2, bytes: replay_ms * 10 }
    }

    #[test]
    fn a_spike_is_still_visible_days_later() {
        let mut history = History::default();
        let start = 1_800_000_000_000;
        let days = 3 * 24 * 60 * 60 * 1000;
        for at in (0..days).step_by(250) {
            let spike = if (7_200_000..7_201_000).contains(&at) { 9000 } else { 3 };
            history.add(point(start + at, spike));
        }
        let all = history.since(start, 500);
        assert!(all.len() <= 500 && all.len() > 250, "{}", all.len());
        assert_eq!(all.iter().map(|p| p.replay_ms).max(), Some(9000));
        // The last half minute has all points.
        let recent = history.since(start + days - 30_000, 1000);
        assert_eq!(recent.len(), 120);
        assert_eq!(recent.last().map(|p| p.at), Some(start + days - 250));
        for (level, (_, most)) in history.levels.iter().zip(LAG_LEVELS) {
            assert!(level.len() <= most);
        }
        assert_eq!(
            history.percentiles(0),
            Percentiles { p50_ms: 3, p95_ms: 3, p99_ms: 3, max_ms: 3 }
        );
    }

    #[test]
    fn percentiles_are_values_that_occurred() {
        let mut history = History::default();
        assert_eq!(history.percentiles(0), Percentiles::default());
        for i in 1..=100 {
            history.add(point(i * 250, i));
        }
        let got = history.percentiles(0);
        assert_eq!(got, Percentiles { p50_ms: 51, p95_ms: 96, p99_ms: 100, max_ms: 100 });
        assert_eq!(history.percentiles(101 * 250), Percentiles::default());
    }

    #[test]
    fn a_clock_that_was_set_back_loses_nothing() {
        let mut history = History::default();
        history.add(point(10_000, 5));
        history.add(point(4_000, 700));
        assert_eq!(history.last(), Some(Point { at: 10_000, ..point(10_000, 700) }));
        assert_eq!(history.since(0, 10).len(), 1);
    }
}
