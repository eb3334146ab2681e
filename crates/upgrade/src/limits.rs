//! The limits of this crate.

use std::time::Duration;

pub(crate) use quorate_agent::shared::limits::CALM_POLL;
pub(crate) use quorate_subscription::limits::CATALOGS_EVERY;

/// Interval of looks at a major upgrade's servers and streams.
pub(crate) const UPGRADE_LOOK: Duration = Duration::from_millis(500);
/// Pause between two looks for the files of an interrupted rehearsal, while there is no upgrade.
pub(crate) const LEFTOVERS_LOOK: Duration = Duration::from_secs(5);
/// Most databases that follow in an upgrade. PostgreSQL 18 has 10 replication origins by default.
pub(crate) const UPGRADE_STREAMS_MAX: usize = 10;
/// Lag below which the other version counts as current.
pub(crate) const READY_LAG_BYTES: u64 = 32 << 20;
/// Longest time for the last steps of a switch of versions. Gateways hold clients for 10 s by default.
pub(crate) const HOLD_WAIT: Duration = Duration::from_secs(5);
/// Longest measured wait for the writer after that switch.
pub(crate) const NEXT_VERSION_WAIT: Duration = Duration::from_secs(15);
/// Longest wait for a new copy of a data directory to reach the disk and replay its WAL.
pub(crate) const SPARE_REPLAY_WAIT: Duration = Duration::from_secs(120);
/// Time without progress after which a standby looks whether its spare has diverged.
pub(crate) const SPARE_DIVERGED_LOOK: Duration = Duration::from_secs(3);
/// Time without progress after which a standby copies its spare again.
pub(crate) const SPARE_STALLED_MAX: Duration = Duration::from_secs(60);
/// Longest time for which clients are held until the consumers of slots have confirmed everything.
pub(crate) const CONSUMERS_WAIT: Duration = Duration::from_secs(4);
/// Pause between two looks at those slots, and at the workers of subscriptions.
pub(crate) const CONSUMERS_POLL: Duration = Duration::from_millis(20);
