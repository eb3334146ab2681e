//! The limits of this crate.

use std::time::Duration;

pub(crate) use quorate_subscription::limits::CATALOGS_EVERY;

/// Interval of looks at the stream of a copy.
pub(crate) const COPY_LOOK: Duration = Duration::from_secs(1);
/// Pause before a failed step of a copy runs again.
pub(crate) const COPY_RETRY: Duration = Duration::from_secs(3);
/// Longest time for which both sides of a copy reject writes, before its switch is given up.
pub(crate) const COPY_PAUSE_MAX: Duration = Duration::from_secs(10);
