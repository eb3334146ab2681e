//! Times as PostgreSQL records them.

use std::fmt;

use quorate_core::backup::utc;
use quorate_core::state::WallMillis;

/// PostgreSQL counts from 2000-01-01.
const POSTGRES_EPOCH: i64 = 946_684_800_000_000;

/// Microseconds since 1970. Displays as `2026-12-21 14:04:59.87125+00`, as PostgreSQL does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Time(pub i64);

impl Time {
    /// The beginning of a millisecond.
    pub fn from_millis(at: WallMillis) -> Self {
        Self(i64::try_from(at).unwrap_or(i64::MAX).saturating_mul(1000))
    }

    /// The millisecond of this time; 0 before 1970.
    pub fn millis(self) -> WallMillis {
        u64::try_from(self.0 / 1000).unwrap_or(0)
    }

    pub(crate) fn from_postgres(micros: i64) -> Self {
        Self(micros.saturating_add(POSTGRES_EPOCH))
    }

    #[cfg(any(test, feature = "sample"))]
    pub(crate) fn to_postgres(self) -> i64 {
        self.0 - POSTGRES_EPOCH
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = utc(self.millis()).replace('T', " ");
        let text = format!("{}{:03}", text.trim_end_matches('Z'), self.0.max(0) % 1000);
        write!(f, "{}+00", text.trim_end_matches('0').trim_end_matches('.'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_shown_as_postgresql_shows_them() {
        assert_eq!(Time::from_postgres(0).to_string(), "2000-01-01 00:00:00+00");
        assert_eq!(Time::from_postgres(10_871_250).to_string(), "2000-01-01 00:00:10.87125+00");
        assert_eq!(Time::from_postgres(1).to_string(), "2000-01-01 00:00:00.000001+00");
    }
}
