//! How much writes are slowed at a given backlog.
//!
//! From a third of the budget on, each further sixth halves the rate of writes. The same change of the
//! backlog thus has the same relative effect on a mild and on a heavy load, so one controller is
//! stable for both.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The part of the budget at which pacing begins.
pub(super) const ONSET: f64 = 1.0 / 3.0;
const HALVINGS_PER_BUDGET: f64 = 6.0;
/// A session keeps at least a thirty-second of its rate.
const HALVINGS_MAX: f64 = 5.0;
/// Longest delay after a large transaction.
const LARGE_DELAY_MAX: Duration = Duration::from_secs(5);
/// Longest delay after a small transaction, and of a commit.
const SMALL_DELAY_MAX: Duration = Duration::from_millis(250);
/// Transactions with less of the WAL than the first share are spared, because that would not help.
/// From the second share on, they are slowed in full.
const BLAMED_SHARES: (f64, f64) = (0.2, 0.6);

/// Most WAL of a small transaction.
pub const SMALL_TRANSACTION_BYTES: u64 = 128 << 10;
/// Most WAL of a transaction that a delay of its commit slows noticeably.
const BOUNDED_TRANSACTION_BYTES: u64 = 16 << 20;

/// How much writes are slowed. All zero: not at all.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct Pace {
    /// How long a session waits after a large transaction, in per cent of that one's duration.
    pub large_percent: u32,
    /// The same after a small one.
    pub small_percent: u32,
    /// Milliseconds between two confirmations of commits, for writers that no gateway can slow.
    pub commit_ms: u32,
}

/// Bytes of WAL, by how much their transaction had written before them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WalOrigins {
    /// All of them, also those of vacuum.
    pub all: u64,
    /// Those of transactions that were still small.
    pub small: u64,
    /// Those of transactions that were not huge yet, the small ones included.
    pub bounded: u64,
}

impl WalOrigins {
    /// Counts a record. `before`: its transaction's WAL so far, if it belongs to one.
    pub fn add(&mut self, bytes: u64, before: Option<u64>) {
        let below = |limit| if before.is_some_and(|it| it < limit) { bytes } else { 0 };
        self.all += bytes;
        self.small += below(SMALL_TRANSACTION_BYTES);
        self.bounded += below(BOUNDED_TRANSACTION_BYTES);
    }

    /// The part `kept` of these bytes, and all of `new`.
    pub(super) fn faded(self, kept: f64, new: Self) -> Self {
        let sum = |old: u64, new: u64| (old as f64 * kept) as u64 + new;
        Self {
            all: sum(self.all, new.all),
            small: sum(self.small, new.small),
            bounded: sum(self.bounded, new.bounded),
        }
    }

    /// How far the writers of these bytes are slowed, from 0 to 1.
    pub(super) fn blame(self, bytes: u64) -> f64 {
        let (spared, full) = BLAMED_SHARES;
        ((bytes as f64 / self.all.max(1) as f64 - spared) / (full - spared)).clamp(0.0, 1.0)
    }
}

impl Pace {
    /// The pace at a backlog of so many budgets.
    pub(super) fn at(budgets: f64, origins: WalOrigins) -> Self {
        let halvings =
            |onset: f64, max: f64| ((budgets - onset) * HALVINGS_PER_BUDGET).clamp(0.0, max);
        let percent = |halvings: f64| ((halvings.exp2() - 1.0) * 100.0) as u32;
        let of_sessions = halvings(ONSET, HALVINGS_MAX);
        let of_commits = halvings(1.0, (SMALL_DELAY_MAX.as_millis() as f64).log2());
        Self {
            large_percent: percent(of_sessions),
            small_percent: percent(of_sessions * origins.blame(origins.small)),
            commit_ms: ((of_commits * origins.blame(origins.bounded)).exp2() - 1.0) as u32,
        }
    }

    /// Whether any write is slowed.
    pub fn is_on(self) -> bool {
        self.large_percent > 0
    }

    /// The least time between the end of a transaction that has written, and its session's next one.
    pub fn delay(self, took: Duration, is_large: bool) -> Duration {
        let (percent, max) = match is_large {
            true => (self.large_percent, LARGE_DELAY_MAX),
            false => (self.small_percent, SMALL_DELAY_MAX),
        };
        (took.saturating_mul(percent) / 100).min(max)
    }

    /// The part of their time in which sessions with large and with small transactions may write.
    pub fn shares(self) -> [f64; 2] {
        [self.large_percent, self.small_percent].map(|percent| 100.0 / (100.0 + f64::from(percent)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORDERS: WalOrigins = WalOrigins { all: 100, small: 90, bounded: 90 };
    const BATCH: WalOrigins = WalOrigins { all: 100, small: 10, bounded: 90 };
    const INDEX: WalOrigins = WalOrigins { all: 100, small: 5, bounded: 5 };

    #[test]
    fn only_the_origins_of_the_backlog_are_slowed() {
        let slowed = |budgets, origins| {
            let Pace { large_percent, small_percent, commit_ms } = Pace::at(budgets, origins);
            [large_percent, small_percent, commit_ms].map(|delay| delay > 0)
        };
        assert_eq!(slowed(0.33, ORDERS), [false, false, false]);
        assert_eq!(slowed(0.9, ORDERS), [true, true, false]);
        assert_eq!(slowed(0.9, BATCH), [true, false, false]);
        assert_eq!(slowed(1.5, BATCH), [true, false, true]);
        assert_eq!(slowed(50.0, INDEX), [true, false, false]);
    }

    #[test]
    fn every_delay_has_a_ceiling() {
        let (pace, hour) = (Pace::at(1e9, ORDERS), Duration::from_secs(3600));
        assert_eq!(pace.delay(hour, true), LARGE_DELAY_MAX);
        assert_eq!(pace.delay(hour, false), SMALL_DELAY_MAX);
        assert_eq!(pace.delay(Duration::from_millis(1), true), Duration::from_millis(31));
        assert!(u128::from(pace.commit_ms) <= SMALL_DELAY_MAX.as_millis());
    }
}
