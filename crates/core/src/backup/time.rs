//! Wall-clock time as text: in the names of backups, in their records, and as a moment to restore.

use serde::{Deserialize, Deserializer, Serializer};

use crate::state::WallMillis;

/// 1970-01-01 in days since the 1st of March of the year 0.
const EPOCH_DAY: u64 = 719_468;
const DAY_MS: u64 = 86_400_000;

/// A time in UTC, such as `2026-12-21T02:30:00.000Z`.
pub fn utc(at: WallMillis) -> String {
    let (year, month, day) = date(at / DAY_MS);
    let (h, m, s, ms) = (at / 3_600_000 % 24, at / 60_000 % 60, at / 1000 % 60, at % 1000);
    format!("{year:04}-{month:02}-{day:02}T{h:02}:{m:02}:{s:02}.{ms:03}Z")
}

/// Reads a time such as `2026-12-21 14:05:00+01`. Without an offset it is in UTC; the time of day may be
/// missing, and so may its seconds.
pub fn parse(text: &str) -> Option<WallMillis> {
    let (day, rest) = text.trim().split_once(['T', ' ']).unwrap_or((text.trim(), "00:00"));
    let mut parts = day.splitn(3, '-');
    let (year, month, day) = (parts.next()?, parts.next()?, parts.next()?);
    let days = days(number(year, 4)?, number(month, 2)?, number(day, 2)?)?;
    let (clock, offset) = match rest.find(['+', '-', 'Z']) {
        Some(at) => (&rest[..at], offset(&rest[at..])?),
        None => (rest, 0),
    };
    let local = days * DAY_MS + time_of_day(clock.trim_end())?;
    local.checked_add_signed(-offset)
}

/// Minutes since midnight of `02:30`.
pub(super) fn minutes(text: &str) -> Option<u64> {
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
pub(super) fn number(text: &str, digits: usize) -> Option<u64> {
    let is_plain = text.len() == digits && text.bytes().all(|b| b.is_ascii_digit());
    is_plain.then(|| text.parse().ok())?
}

/// Year, month and day of a day since 1970.
pub(super) fn date(days: u64) -> (u64, u64, u64) {
    // Years begin in March, so that the leap day is their last. 400 years have 146,097 days.
    let day = days + EPOCH_DAY;
    let (era, day) = (day / 146_097, day % 146_097);
    let year = (day - day / 1460 + day / 36_524 - day / 146_096) / 365;
    let day = day - (365 * year + year / 4 - year / 100);
    let month = (5 * day + 2) / 153;
    let day = day - (153 * month + 2) / 5 + 1;
    let (month, next) = if month < 10 { (month + 3, 0) } else { (month - 9, 1) };
    (era * 400 + year + next, month, day)
}

/// Days since 1970 of a date; `None` when there is no such day, or it is before 1970.
pub(super) fn days(year: u64, month: u64, day: u64) -> Option<u64> {
    if year < 1970 || !(1..=12).contains(&month) || day == 0 {
        return None;
    }
    let (y, m) = if month > 2 { (year, month - 3) } else { (year - 1, month + 9) };
    let since = 365 * y + y / 4 - y / 100 + y / 400 + (153 * m + 2) / 5 + day - 1;
    let days = since.checked_sub(EPOCH_DAY)?;
    (date(days) == (year, month, day)).then_some(days)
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
