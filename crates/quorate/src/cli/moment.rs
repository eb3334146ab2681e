//! The moment of a restore, as an operator writes it or copies it from a log file.

use std::collections::BTreeSet;
use std::time::Duration;

use jiff::civil::DateTime;
use jiff::tz::{self, AmbiguousOffset, Offset, TimeZone};
use jiff::{Span, Timestamp};
use quorate_core::human_readable::seconds;
use quorate_postgres::Target;
use quorate_wal::{Goal, Time};

const EXAMPLES: &str = "use a time such as \"2026-12-21 14:05:00+01\", \"2026-12-21 14:05 \
                        Europe/Berlin\" or \"10 minutes ago\"";

/// Reads the value of `--to`.
pub(super) fn goal(text: &str) -> Result<Goal, String> {
    Ok(match text.trim().parse()? {
        Target::Time(text) => Goal::Time(time(&text, Timestamp::now())?),
        // The WAL has transaction IDs without their epoch.
        Target::Xid(xid) => match xid as u32 {
            0 => return Err("no transaction has the ID 0".to_owned()),
            xid => Goal::Transaction(xid),
        },
        Target::Lsn(at) => Goal::Position(at),
        Target::Name(name) => Goal::Point(name),
    })
}

/// The moment as Quorate understood it. The distance from now shows a wrong time zone at once.
pub(super) fn understood(goal: &Goal, now: Time) -> String {
    let distance = |at: &Time| seconds(Duration::from_micros(at.0.abs_diff(now.0)));
    match goal {
        Goal::End => "everything in the archive".to_owned(),
        Goal::Time(at) if *at <= now => format!("the commits before {at} ({} ago)", distance(at)),
        Goal::Time(at) => format!("the commits before {at} ({} from now)", distance(at)),
        Goal::Transaction(xid) => format!("the commits before that of transaction {xid}"),
        Goal::Position(at) => format!("the commits before WAL position {at}"),
        Goal::Point(name) => format!("everything up to restore point {name}"),
    }
}

/// Reads a time. One without a zone is in UTC.
pub(super) fn time(text: &str, now: Timestamp) -> Result<Time, String> {
    let text = text.trim();
    let at = if text.eq_ignore_ascii_case("now") {
        now
    } else if text.ends_with(" ago") {
        let span: Span = text.parse().map_err(|_| EXAMPLES)?;
        let then = now.to_zoned_datetime(TimeZone::UTC).checked_add(span);
        then.map_err(|_| EXAMPLES)?.timestamp()
    } else {
        let (local, zone) = split(text).ok_or(EXAMPLES)?;
        let local: DateTime = local.parse().map_err(|_| EXAMPLES)?;
        offset(zone, local)?.to_timestamp(local).map_err(|_| EXAMPLES)?
    };
    Ok(Time(at.as_microsecond()))
}

/// Splits a text into its local time, in ISO 8601, and its zone.
fn split(text: &str) -> Option<(String, &str)> {
    let (day, rest) = text.split_at_checked("2026-12-21".len())?;
    let rest = rest.strip_prefix('T').unwrap_or(rest).trim_start();
    let is_clock = |c: char| c.is_ascii_digit() || ":.,".contains(c);
    let (clock, zone) = rest.split_at(rest.find(|c| !is_clock(c)).unwrap_or(rest.len()));
    let clock = match clock.find(':') {
        None if clock.is_empty() => "00:00".to_owned(),
        None => return None,
        Some(1) => format!("0{clock}"),
        Some(_) => clock.to_owned(),
    };
    Some((format!("{day}T{clock}"), zone.trim()))
}

/// The offset that a zone has at a local time.
fn offset(zone: &str, local: DateTime) -> Result<Offset, String> {
    if ["", "Z", "UTC", "GMT"].iter().any(|utc| zone.eq_ignore_ascii_case(utc)) {
        return Ok(Offset::UTC);
    }
    if zone.starts_with(['+', '-']) {
        return numeric(zone)
            .ok_or_else(|| format!("{zone} is not an offset such as +01 or +5:30"));
    }
    if zone.contains(['+', '-']) && !zone.contains('/') {
        // POSIX and PostgreSQL read UTC+1 as one hour behind UTC, and people as one hour ahead.
        return Err(format!(
            "the sign of {zone} has two meanings: write only the offset, such as +01"
        ));
    }
    // A log file's CET means the winter's offset, although a zone of that name has summer time.
    let mut offsets = abbreviated(zone, local);
    if offsets.is_empty() {
        let unknown =
            |_| format!("{zone} is no time zone: use a name such as Europe/Berlin, or +01");
        offsets = candidates(&TimeZone::get(zone).map_err(unknown)?, local).into_iter().collect();
    }
    let choices: Vec<String> = offsets.iter().map(ToString::to_string).collect();
    match Vec::from_iter(offsets)[..] {
        [offset] => Ok(offset),
        [] => {
            Err(format!("the clocks of {zone} skip that time: use an offset instead of the zone"))
        }
        [..] => Err(format!("that time in {zone} is ambiguous: use {}", choices.join(" or "))),
    }
}

/// Reads `+01`, `+5:30` and `-0130`.
fn numeric(text: &str) -> Option<Offset> {
    let digits = text.get(1..).filter(|d| d.bytes().all(|b| b.is_ascii_digit() || b == b':'))?;
    let (hours, minutes) = match (digits.split_once(':'), digits.len()) {
        (Some(parts), _) => parts,
        (None, ..=2) => (digits, "00"),
        (None, length) => digits.split_at(length - 2),
    };
    let hours = hours.parse::<i32>().ok().filter(|hours| *hours < 16)?;
    let minutes = minutes.parse::<i32>().ok().filter(|n| *n < 60 && minutes.len() == 2)?;
    let sign = if text.starts_with('-') { -1 } else { 1 };
    Offset::from_seconds(sign * (hours * 60 + minutes) * 60).ok()
}

/// The offsets that a local time has in a zone: two while its clocks go back, none while they skip.
fn candidates(zone: &TimeZone, local: DateTime) -> Vec<Offset> {
    match zone.to_ambiguous_timestamp(local).offset() {
        AmbiguousOffset::Unambiguous { offset } => vec![offset],
        AmbiguousOffset::Fold { before, after } => vec![before, after],
        AmbiguousOffset::Gap { .. } => Vec::new(),
    }
}

/// The offsets of all zones whose clocks show this abbreviation at that time.
fn abbreviated(abbreviation: &str, local: DateTime) -> BTreeSet<Offset> {
    let mut offsets = BTreeSet::new();
    if abbreviation.contains('/') {
        return offsets;
    }
    for zone in tz::db().available().filter_map(|name| tz::db().get(name.as_str()).ok()) {
        let shows = |offset: &Offset| {
            let info = offset.to_timestamp(local).map(|at| zone.to_offset_info(at));
            info.is_ok_and(|info| info.abbreviation().eq_ignore_ascii_case(abbreviation))
        };
        offsets.extend(candidates(&zone, local).into_iter().filter(shows));
    }
    offsets
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<String, String> {
        time(text, "2026-12-21T14:05:00Z".parse().unwrap()).map(|at| at.to_string())
    }

    #[test]
    fn times_are_read_as_people_have_them() {
        for (text, expected) in [
            ("2026-12-21 14:05:00.123 UTC", "2026-12-21 14:05:00.123+00"),
            ("2026-12-21 14:05:00.123 CET", "2026-12-21 13:05:00.123+00"),
            ("2026-07-21 14:05:00 CEST", "2026-07-21 12:05:00+00"),
            ("2026-10-25 02:30 CET", "2026-10-25 01:30:00+00"),
            ("2026-12-21 14:05:00 EST", "2026-12-21 19:05:00+00"),
            ("2026-12-21 14:05:00.123 -03", "2026-12-21 17:05:00.123+00"),
            ("2026-07-21 14:05 Europe/Berlin", "2026-07-21 12:05:00+00"),
            ("2026-12-21 9:05 america/new_york", "2026-12-21 14:05:00+00"),
            ("2026-12-21 14:05+5:30", "2026-12-21 08:35:00+00"),
            ("2026-12-21 14:05 +0130", "2026-12-21 12:35:00+00"),
            ("2026-12-21T14:05:00.000250+01:00", "2026-12-21 13:05:00.00025+00"),
            ("2026-12-21T14:05:00Z", "2026-12-21 14:05:00+00"),
            ("2026-12-21 14:05:00,5", "2026-12-21 14:05:00.5+00"),
            ("2026-12-21", "2026-12-21 00:00:00+00"),
            ("10 minutes ago", "2026-12-21 13:55:00+00"),
            ("1 day 2h ago", "2026-12-20 12:05:00+00"),
            ("now", "2026-12-21 14:05:00+00"),
        ] {
            assert_eq!(read(text).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn a_time_with_two_meanings_or_none_is_refused() {
        for (text, why) in [
            ("2026-10-25 02:30 Europe/Berlin", "is ambiguous: use +01 or +02"),
            ("2026-12-21 14:05 IST", "is ambiguous: use +02 or +05:30"),
            ("2026-03-29 02:30 Europe/Berlin", "skip that time"),
            ("2026-12-21 14:05 UTC+1", "two meanings"),
            ("2026-12-21 14:05 Europe/Berlyn", "is no time zone"),
            ("2026-12-21 2:05 PM", "is no time zone"),
            ("2026-12-21 14:05+1:5", "is not an offset"),
            ("2026-02-29 10:00", "use a time such as"),
            ("21.12.2026 10:00", "use a time such as"),
            ("yesterday 14:00", "use a time such as"),
            ("ten minutes ago", "use a time such as"),
            ("2026-12-2é 10:00", "use a time such as"),
        ] {
            let refused = read(text).unwrap_err();
            assert!(refused.contains(why), "{text}: {refused}");
        }
    }

    #[test]
    fn other_targets_are_told_apart_from_times() {
        assert_eq!(goal("before-migration"), Ok(Goal::Point("before-migration".to_owned())));
        assert_eq!(goal(&((1u64 << 32) + 730).to_string()), Ok(Goal::Transaction(730)));
        assert!(matches!(goal("2026-12-21 14:05 Europe/Berlin"), Ok(Goal::Time(_))));
        let (at, now) = (Goal::Time(Time(0)), Time(600_000_000));
        assert_eq!(understood(&at, now), "the commits before 1970-01-01 00:00:00+00 (10 min ago)");
    }
}
