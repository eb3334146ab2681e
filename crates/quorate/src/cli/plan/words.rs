//! Parsers for rates, times, sizes and places on the command line.

use std::time::Duration;

use quorate_advisor::plan::{Domain, Loss, Reads};
use quorate_core::NodeId;

use super::measure::Trip;

/// Longest accepted time.
const TIME_MAX: Duration = Duration::from_secs(86_400);
/// Largest accepted rate or size: no cluster has more.
const NUMBER_MAX: f64 = 1e12;

type Parsed<T> = Result<T, String>;

/// A rate per second: `12000`, `12k`, `1.5M`.
pub fn rate(text: &str) -> Parsed<u64> {
    let units = [("k", 1e3), ("M", 1e6), ("", 1.0)];
    scaled(text, &units).ok_or_else(|| "use a number per second: 800, 12k or 1.5M".to_owned())
}

/// A size: `2kB`, `1MB`, `4096`. Units are powers of 1024, as in PostgreSQL.
pub fn size(text: &str) -> Parsed<u64> {
    let (kb, mb, gb) = (1024.0, 1024.0 * 1024.0, 1024.0 * 1024.0 * 1024.0);
    let units = [("kB", kb), ("KB", kb), ("MB", mb), ("GB", gb), ("B", 1.0), ("", 1.0)];
    scaled(text, &units).ok_or_else(|| "use a size: 4096, 2kB, 1MB or 1GB".to_owned())
}

fn scaled(text: &str, units: &[(&str, f64)]) -> Option<u64> {
    let (unit, factor) = units.iter().find(|(unit, _)| text.ends_with(unit))?;
    let value = number(text.strip_suffix(unit)?)? * factor;
    (value <= NUMBER_MAX).then_some(value.round() as u64)
}

/// A plain decimal number of zero or more.
fn number(text: &str) -> Option<f64> {
    let text = text.trim();
    let plain = !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit() || b == b'.');
    text.parse::<f64>().ok().filter(|_| plain)
}

/// A time: `0.4ms`, `5s`, `2m`. A number without a unit means seconds.
pub fn time(text: &str) -> Parsed<Duration> {
    let units = [
        ("µs", 1e-6),
        ("us", 1e-6),
        ("ms", 1e-3),
        ("s", 1.0),
        ("m", 60.0),
        ("h", 3600.0),
        ("", 1.0),
    ];
    let time = units.iter().find(|(unit, _)| text.ends_with(unit)).and_then(|(unit, factor)| {
        Duration::try_from_secs_f64(number(text.strip_suffix(unit)?)? * factor).ok()
    });
    time.filter(|t| *t <= TIME_MAX)
        .ok_or_else(|| "use a time of up to a day: 0.4ms, 85ms, 5s or 2m".to_owned())
}

/// An acceptable loss: `none`, a time, or a size.
pub fn loss(text: &str) -> Parsed<Loss> {
    if matches!(text, "none" | "0") {
        return Ok(Loss::Nothing);
    }
    if text.ends_with('B') {
        return size(text).map(|b| if b == 0 { Loss::Nothing } else { Loss::Bytes(b) });
    }
    time(text)
        .map(|t| if t.is_zero() { Loss::Nothing } else { Loss::Time(t) })
        .map_err(|_| "use none, a duration (5s) or an amount of WAL (1MB)".to_owned())
}

/// The value of `--kind`: the data that reads must see.
pub fn kind(text: &str) -> Parsed<Reads> {
    match text {
        "strong" => Ok(Reads::Strong),
        "fresh" => Ok(Reads::Fresh),
        "read_your_writes" => Ok(Reads::OwnWrites),
        "reporting" => Ok(Reads::Reporting),
        _ => text
            .strip_prefix("stale:")
            .ok_or_else(|| "use strong, fresh, read_your_writes, stale:5s or reporting".to_owned())
            .and_then(time)
            .map(Reads::Stale),
    }
}

/// The value of `--survive`.
pub fn domain(text: &str) -> Parsed<Domain> {
    match text {
        "host" => Ok(Domain::Host),
        "zone" => Ok(Domain::Zone),
        "region" => Ok(Domain::Region),
        _ => Err("use host, zone or region".to_owned()),
    }
}

/// The name of a place. The rules are those for node names.
pub fn place(text: &str) -> Parsed<String> {
    NodeId::new(text).map(|name| name.to_string()).map_err(|_| {
        "use 1 to 31 lower-case letters, digits, '-' or '_', beginning with a letter".to_owned()
    })
}

/// A region's name, or the number of regions.
pub fn region(text: &str) -> Parsed<String> {
    match text.parse::<u8>() {
        Ok(1..=8) => Ok(text.to_owned()),
        Ok(_) => Err("use names (eu,us), or how many regions: 1 to 8".to_owned()),
        Err(_) => place(text),
    }
}

/// The names of the regions. A single number becomes names: `r1`, `r2` and so on.
pub fn regions(given: &[String]) -> Vec<String> {
    match given {
        [one] => match one.parse::<u8>() {
            Ok(count) => (1..=count).map(|i| format!("r{i}")).collect(),
            Err(_) => given.to_vec(),
        },
        _ => given.to_vec(),
    }
}

/// The value of `--rtt`: `eu:us=85ms`, or `eu:us=HOST:PORT` to measure it.
pub fn round_trip(text: &str) -> Parsed<(String, String, Trip)> {
    let usage = || {
        "use two regions and a time (eu:us=85ms). Quorate measures the time if you give an address \
         and port in the second region (eu:us=10.2.0.1:6432)"
            .to_owned()
    };
    let (pair, trip) = text.split_once('=').ok_or_else(usage)?;
    let (a, b) = pair.split_once(':').ok_or_else(usage)?;
    let trip = match trip.rsplit_once(':') {
        None => Trip::Takes(time(trip).map_err(|_| usage())?),
        Some((host, port)) => match port.parse::<u16>() {
            Ok(1..) if !host.is_empty() => Trip::To(trip.to_owned()),
            _ => return Err(usage()),
        },
    };
    Ok((place(a)?, place(b)?, trip))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_with_units_are_parsed() {
        assert_eq!(rate("800"), Ok(800));
        assert_eq!(rate("1.5M"), Ok(1_500_000));
        assert_eq!(size("2kB"), Ok(2048));
        assert_eq!(time("0.4ms"), Ok(Duration::from_micros(400)));
        assert_eq!(time("5"), Ok(Duration::from_secs(5)));
        for bad in ["", "-1", "1e9", "NaN", "inf", "12kk", "5 parsecs", "9999999h", "."] {
            assert!(rate(bad).is_err() || size(bad).is_err(), "{bad}");
            assert!(time(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn losses_places_and_round_trips() {
        assert_eq!(loss("none"), Ok(Loss::Nothing));
        assert_eq!(loss("0s"), Ok(Loss::Nothing));
        assert_eq!(loss("5s"), Ok(Loss::Time(Duration::from_secs(5))));
        assert_eq!(loss("1MB"), Ok(Loss::Bytes(1 << 20)));
        assert_eq!(kind("stale:2s"), Ok(Reads::Stale(Duration::from_secs(2))));
        assert!(kind("stale").unwrap_err().contains("stale:5s"));
        assert_eq!(regions(&["3".to_owned()]), ["r1", "r2", "r3"]);
        let trip = |text: &str| round_trip(text).map(|(a, b, trip)| (a + &b, trip));
        let takes = Trip::Takes(Duration::from_millis(85));
        assert_eq!(trip("eu:us=85ms"), Ok(("euus".to_owned(), takes)));
        for address in ["db.us.example:6432", "10.2.0.1:6432", "[fd00::1]:6432"] {
            let to = Trip::To(address.to_owned());
            assert_eq!(trip(&format!("eu:us={address}")), Ok(("euus".to_owned(), to)));
        }
        for bad in ["eu-us=85ms", "eu:us", "eu:us=db", "eu:us=:6432", "eu:us=db:0", "eu:us=db:x"] {
            assert!(trip(bad).unwrap_err().contains("eu:us=10.2.0.1:6432"), "{bad}");
        }
    }
}
