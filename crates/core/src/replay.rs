//! The standbys' backlog of replay: how long it would make a failover, and how it is kept short.
//!
//! Many processes write WAL, and one replays it. A standby can therefore hold every commit, and still
//! need minutes before it can be promoted or follow a new writer.
//!
//! ```text
//! standbys' positions ─▶ meter ─▶ backlog in seconds ─┬─▶ forecast ─▶ status, findings
//!                                                     └─▶ controller ─▶ pace ─▶ gateways
//! ```
//!
//! Safety depends on none of this.

mod controller;
mod meter;
mod missed;
mod pace;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

pub use controller::{Controller, Goal, SWITCHOVER_BACKLOG};
pub use meter::Sample;
pub use pace::{Pace, SMALL_TRANSACTION_BYTES, WalOrigins};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::NodeId;

/// `replay_budget_ms` of a new cluster.
pub const BUDGET_MS: u64 = 3000;
/// Its values, beside 0. A pace reaches the clients after half a second, so a smaller budget would
/// make the controller oscillate.
pub const BUDGETS_MS: RangeInclusive<u64> = 2000..=3_600_000;
/// How many budgets a server may need to replay its WAL after a crash.
const BUDGETS_AFTER_CRASH: u32 = 10;
/// PostgreSQL's own `max_wal_size`. Below it, full-page writes cost more than a shorter replay gains.
const CHECKPOINT_BYTES_MIN: u64 = 1 << 30;

/// What the writer knows of its standbys' replay.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ReplayReport {
    /// The backlog of each standby that streams and can take over.
    pub backlogs: BTreeMap<NodeId, Backlog>,
    /// How much writes are slowed.
    pub pace: Pace,
    /// Bytes a second that the fastest standby replays in the long run. `None`: it has had too little
    /// work to tell.
    pub lasting_rate: Option<u64>,
}

/// The WAL that a standby has yet to replay.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ReplayBacklog")]
pub struct Backlog {
    /// Its size.
    pub bytes: u64,
    /// The time to replay it at the standby's recent rate, in milliseconds.
    pub ms: u64,
    /// Why `replay_budget_ms` does not bound it.
    pub exemption: Option<Exemption>,
}

/// Why writes are not slowed enough to keep a standby within the budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "ReplayExemption")]
pub enum Exemption {
    /// Its replay is paused, or makes no progress.
    Stuck,
    /// It replays far more slowly than another standby.
    Slow,
    /// It has brought its backlog along, and reduces it gradually.
    CatchingUp,
}

impl ReplayReport {
    /// Whether a heartbeat can leave it out.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The `max_wal_size` that bounds the replay after a crash. It stays at `present` while that is near
/// enough, because each change reloads the server's settings.
pub fn checkpoint_bytes(budget: Duration, rate: u64, present: Option<u64>) -> u64 {
    let wanted = rate.saturating_mul((budget * BUDGETS_AFTER_CRASH).as_secs());
    let wanted = wanted.max(CHECKPOINT_BYTES_MIN);
    present.filter(|present| present.abs_diff(wanted) < present / 4).unwrap_or(wanted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoints_follow_the_rate_of_replay_in_steps() {
        let megabytes = |rate: u64, present: Option<u64>| {
            checkpoint_bytes(Duration::from_secs(3), rate << 20, present.map(|it| it << 20)) >> 20
        };
        assert_eq!(megabytes(100, None), 3000);
        assert_eq!(megabytes(110, Some(3000)), 3000);
        assert_eq!(megabytes(50, Some(3000)), 1500);
        assert_eq!(megabytes(5, Some(3000)), 1024);
    }
}
