//! Durations, sizes and jobs as text for people.

use std::fmt::Write as _;
use std::time::Duration;

use crate::node::Job;
use crate::{calendar, visible};

/// A cluster by its name and ID, or only by its ID.
pub fn cluster(name: Option<&str>, id: &str) -> String {
    name.map_or_else(|| id.to_owned(), |name| format!("{name} ({id})"))
}

/// A duration for people: `250 ms`, `1.2 s`, `15 min`, `6 h`.
pub fn seconds(time: Duration) -> String {
    let ms = time.as_millis();
    match ms {
        0..1000 => format!("{ms} ms"),
        1000..120_000 if ms.is_multiple_of(1000) => format!("{} s", ms / 1000),
        1000..120_000 => format!("{:.1} s", time.as_secs_f64()),
        120_000..7_200_000 => format!("{} min", ms / 60_000),
        _ => format!("{} h", ms / 3_600_000),
    }
}

/// Bytes for people: `48.0 MB`.
pub fn bytes(n: u64) -> String {
    const UNITS: [&str; 5] = ["B", "kB", "MB", "GB", "TB"];
    let mut value = n as f64;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    if unit == 0 { format!("{n} B") } else { format!("{value:.1} {}", UNITS[unit]) }
}

impl Job {
    /// A description of the running job, for operators.
    pub fn words(self) -> &'static str {
        match self {
            Self::Bootstrap => "creating the first data directory",
            Self::Start => "starting PostgreSQL",
            Self::Stop => "stopping PostgreSQL",
            Self::Freeze => "reading the end of local WAL",
            Self::Promote => "promoting PostgreSQL",
            Self::Clone => "copying the data directory",
            Self::Rewind => "rewinding diverged WAL",
            Self::Install => "installing the restored data",
        }
    }
}

/// Wall-clock time in UTC, to the millisecond.
pub fn clock(at: u64) -> String {
    calendar::format(at, "%Y-%m-%d %H:%M:%S.%3fZ")
}

/// Text with aligned columns.
pub fn table(rows: &[Vec<String>]) -> String {
    let escaped = |row: &Vec<String>| row.iter().map(|cell| visible::line(cell)).collect();
    let rows: Vec<Vec<String>> = rows.iter().map(escaped).collect();
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |c: usize| {
        rows.iter().filter_map(|r| r.get(c)).map(|s| s.chars().count()).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..columns).map(width).collect();
    let mut out = String::new();
    for row in &rows {
        let mut line = String::new();
        for (cell, width) in row.iter().zip(&widths) {
            let _ = write!(line, "{cell:width$}  ");
        }
        out += line.trim_end();
        out.push('\n');
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_as_text() {
        let words = [250, 1000, 1234, 90_000, 900_000, 21_600_000];
        let words = words.map(|ms| seconds(Duration::from_millis(ms)));
        assert_eq!(words, ["250 ms", "1 s", "1.2 s", "90 s", "15 min", "6 h"]);
    }

    #[test]
    fn sizes_as_text() {
        assert_eq!([512, 5 << 20].map(bytes), ["512 B", "5.0 MB"]);
    }
}
