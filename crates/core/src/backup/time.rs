//! Wall-clock time as text: in the names of backups, in their records, and as a moment to restore.

use jiff::civil::Date;
use serde::{Deserialize, Deserializer, Serializer};

use crate::calendar;
use crate::state::WallMillis;

/// A time in UTC, such as `2026-12-21T02:30:00.000Z`.
pub fn utc(at: WallMillis) -> String {
    calendar::format(at, "%Y-%m-%dT%H:%M:%S.%3fZ")
}

/// Reads a time such as `2026-12-21 14:05:00+01`. Without an offset it is in UTC; the time of day may be
/// missing, and so may its seconds.
pub fn parse(text: &str) -> Option<WallMillis> {
    let (day, rest) = text.trim().split_once(['T', ' ']).unwrap_or((text.trim(), "00:00"));
    let mut parts = day.splitn(3, '-');
    let (year, month, day) = (parts.next()?, parts.next()?, parts.next()?);
    let date = Date::new(number(year, 4)? as i16, number(month, 2)? as i8, number(day, 2)? as i8);
    let midnight = calendar::millis(date.ok()?.at(0, 0, 0, 0))?;
    let (clock, offset) = match rest.find(['+', '-', 'Z']) {
        Some(at) => (&rest[..at], offset(&rest[at..])?),
        None => (rest, 0),
    };
    let local = midnight + time_of_day(clock.trim_end())?;
    local.checked_add_signed(-offset)
}

/// Minutes since midnight of `02:30`.
pub(crate) fn minutes(text: &str) -> Option<u64> {
    let (hour, minute) = text.split_once(':')?;
    let (hour, minute) = (number(hour, 2)?, number(minute, 2)?);
    (hour < 24 && minute < 60).then_some(hour * 60 + minute)
}

/// Milliseconds since midnight of `14:05`, `14:05:00` or `14:05:00.123`.
fn time_of_day(text: &str) -> Option<u64> {
    let mut parts = text.splitn(3, ':');
    let (hour, minute) = (number(parts.next()?, 2)?, number(parts.next()?, 2)?);
    let (second, fraction) =
        parts.next().map_or(("00", "0"), |s| s.split_once('.').unwrap_or((s, "0")));
    let second = number(second, 2)?;
    number(fraction, fraction.len())?;
    let ms = number(&format!("{fraction:0<3}")[..3], 3)?;
    (hour < 24 && minute < 60 && second < 60)
        .then_some(((hour * 60 + minute) * 60 + second) * 1000 + ms)
}

/// Milliseconds by which local time is ahead of UTC, from `Z`, `+01`, `+0130` or `-01:30`.
fn offset(text: &str) -> Option<i64> {
    if text == "Z" {
        return Some(0);
    }
    let (sign, digits) = (if text.starts_with('-') { -1 } else { 1 }, text[1..].replace(':', ""));
    let minutes = match digits.len() {
        2 => number(&digits, 2)? * 60,
        4 => number(digits.get(..2)?, 2)? * 60 + number(digits.get(2..)?, 2)?,
        _ => return None,
    };
    Some(sign * i64::try_from(minutes * 60_000).ok()?)
}

/// A number of exactly so many decimal digits.
fn number(text: &str, digits: usize) -> Option<u64> {
    let is_plain = text.len() == digits && text.bytes().all(|b| b.is_ascii_digit());
    is_plain.then(|| text.parse().ok())?
}

/// Writes a time as text in JSON.
pub(super) fn serialize<S: Serializer>(at: &WallMillis, s: S) -> Result<S::Ok, S::Error> {
    s.serialize_str(&utc(*at))
}

/// Reads a time from text in JSON.
pub(super) fn deserialize<'de, D: Deserializer<'de>>(d: D) -> Result<WallMillis, D::Error> {
    let text = String::deserialize(d)?;
    parse(&text).ok_or_else(|| serde::de::Error::custom(format!("{text:?} is not a time")))
}

/// The same for a time that may be missing; a field of it is skipped when it is.
pub(super) mod optional {
    use super::{Deserializer, Serializer, WallMillis};

    pub(crate) fn serialize<S: Serializer>(
        at: &Option<WallMillis>,
        s: S,
    ) -> Result<S::Ok, S::Error> {
        super::serialize(&at.unwrap_or_default(), s)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        d: D,
    ) -> Result<Option<WallMillis>, D::Error> {
        super::deserialize(d).map(Some)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn times_are_read_as_people_write_them() {
        for (text, expected) in [
            ("1970-01-01 00:00:00", "1970-01-01T00:00:00.000Z"),
            ("2024-02-29 23:59:59.5Z", "2024-02-29T23:59:59.500Z"),
            ("2026-12-21T02:30:00.123456Z", "2026-12-21T02:30:00.123Z"),
            ("2026-12-21 14:05:00+01", "2026-12-21T13:05:00.000Z"),
            ("2026-12-21 14:05 +0130", "2026-12-21T12:35:00.000Z"),
            ("2026-12-31 23:05-01:00", "2027-01-01T00:05:00.000Z"),
            ("2026-12-21", "2026-12-21T00:00:00.000Z"),
        ] {
            assert_eq!(parse(text).map(utc).as_deref(), Some(expected), "{text}");
        }
        for wrong in [
            "",
            "now",
            "2026-02-29 10:00",
            "2026-13-01 10:00",
            "2026-12-21 24:00",
            "2026-12-21 10:60",
            "2026-12-21 10:00:00.",
            "2026-12-21 10:00+1",
            "2026-12-21 10:00+1é2",
            "2026-12-21-01 10:00",
            "1970-01-01 00:30+01",
            "21.12.2026 10:00",
            "0/9A4B1C8",
            "+730",
        ] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }

    proptest! {
        #[test]
        fn each_time_is_read_as_it_is_written(at in 0u64..253_402_300_799_999) {
            prop_assert_eq!(parse(&utc(at)), Some(at));
        }
    }
}
