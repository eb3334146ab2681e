//! Slows batch jobs while a standby rewinds or recovers.
//!
//! That standby must later replay all WAL that it misses, and until then one more fault could stop the
//! cluster. It does not stream yet, so the writer knows neither its position nor its rate of replay.

use std::time::Duration;

use super::pace::{Pace, WalOrigins};

/// Large transactions keep a quarter of their time.
const LARGE_PERCENT_MAX: u32 = 300;
/// A standby that takes longer may never return, and must not slow the cluster for ever.
const WAIT_MAX: Duration = Duration::from_secs(600);

/// What has happened since a standby last began to stream.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Missed {
    /// WAL of large transactions that was written while a standby was returning.
    bytes: u64,
    /// The length of that time.
    waited: Duration,
}

impl Missed {
    /// Takes the WAL of the last `step`, in which a standby was returning. Returns the least
    /// [`Pace::large_percent`], given the bytes that a standby replays within the budget.
    pub(super) fn add(
        &mut self,
        (written, step): (WalOrigins, Duration),
        budget_bytes: f64,
    ) -> u32 {
        self.bytes += written.all.saturating_sub(written.small);
        self.waited += step;
        let pace = Pace::at(self.bytes as f64 / budget_bytes, written);
        if self.waited > WAIT_MAX { 0 } else { pace.large_percent.min(LARGE_PERCENT_MAX) }
    }
}
