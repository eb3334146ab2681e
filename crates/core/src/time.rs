//! Moments, which are always inputs: this crate reads no clock.

use std::ops::{Add, Sub};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A moment in nanoseconds, on one host's `CLOCK_BOOTTIME`. Unlike `CLOCK_MONOTONIC`, this clock
/// counts the time in suspend. Moments of two hosts cannot be compared.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Moment(pub u64);

/// Milliseconds of wall-clock time since 1970, for people. Decisions use it only for the expiry of
/// tokens, certificates, silences and drills, and for schedules.
pub type WallMillis = u64;

impl Moment {
    /// Time from `earlier` to this moment. Zero if this moment is the earlier one.
    pub fn since(self, earlier: Moment) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Moment {
    type Output = Moment;
    fn add(self, d: Duration) -> Moment {
        Moment(self.0.saturating_add(u64::try_from(d.as_nanos()).unwrap_or(u64::MAX)))
    }
}

impl Sub<Duration> for Moment {
    type Output = Moment;
    fn sub(self, d: Duration) -> Moment {
        Moment(self.0.saturating_sub(u64::try_from(d.as_nanos()).unwrap_or(u64::MAX)))
    }
}
