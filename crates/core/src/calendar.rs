//! Converts between wall-clock milliseconds and dates in UTC.
//!
//! Only `jiff`'s civil dates appear here, because they need neither a clock nor time zone files.

use std::time::Duration;

use jiff::civil::{DateTime, date};

const EPOCH: DateTime = date(1970, 1, 1).at(0, 0, 0, 0);

/// Formats milliseconds since 1970, as `strftime` does. Later times than the year 9999 become its
/// last moment.
pub fn format(at: u64, format: &str) -> String {
    EPOCH.saturating_add(Duration::from_millis(at)).strftime(format).to_string()
}

/// Milliseconds since 1970 of a time in UTC. `None` before 1970.
pub fn millis(at: DateTime) -> Option<u64> {
    at.duration_since(EPOCH).as_millis().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extreme_times_do_not_panic() {
        assert_eq!(format(u64::MAX, "%F %T.%3f"), "9999-12-31 23:59:59.999");
        assert_eq!(millis(DateTime::MAX), Some(253_402_300_799_999));
        assert_eq!(millis(DateTime::MIN), None);
    }
}
