//! Parses the `Date` header of HTTP answers, to learn the other host's clock.

use jiff::civil::DateTime;
use quorate_core::calendar;
use quorate_core::state::WallMillis;

/// Parses `Sun, 06 Nov 1994 08:49:37 GMT`, the only format that servers send (RFC 9110, 5.6.7).
pub(super) fn parse(text: &str) -> Option<WallMillis> {
    let (_weekday, date) = text.split_once(", ")?;
    let without_zone = date.split(' ').take(4).collect::<Vec<_>>().join(" ");
    calendar::millis(DateTime::strptime("%d %b %Y %H:%M:%S", without_zone).ok()?)
}

#[cfg(test)]
mod tests {
    use quorate_core::human_readable::clock;

    use super::*;

    #[test]
    fn dates_of_answers() {
        for (text, date) in [
            ("Sun, 06 Nov 1994 08:49:37 GMT", "1994-11-06 08:49:37.000Z"),
            ("Thu, 29 Feb 2024 23:59:59 GMT", "2024-02-29 23:59:59.000Z"),
            ("Fri, 01 Mar 2024 00:00:00 GMT", "2024-03-01 00:00:00.000Z"),
            ("Thu, 01 Jan 1970 00:00:00 GMT", "1970-01-01 00:00:00.000Z"),
        ] {
            assert_eq!(parse(text).map(clock).as_deref(), Some(date));
        }
        for wrong in ["", "Sunday, 06-Nov-94 08:49:37 GMT", "Sun, 06 Nov 1994 08:49 GMT"] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
