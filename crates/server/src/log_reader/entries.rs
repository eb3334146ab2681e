//! Divides a log's bytes into entries.

use jiff::civil::DateTime;
use quorate_core::state::WallMillis;

use super::zones::Zones;
use crate::log::Record;

/// An entry, as far as the bytes hold it.
pub(crate) struct Entry {
    /// The number of bytes before it.
    pub offset: u64,
    /// `None` for the rest of an earlier entry, and for the output of a program that PostgreSQL runs.
    pub at: Option<WallMillis>,
    pub text: String,
    /// Only Quorate's entries have one.
    pub outline: String,
}

/// Skips the half lines that a crash leaves.
pub(super) fn of_quorate(bytes: &[u8]) -> Vec<Entry> {
    let entry = |(offset, line)| {
        let Record { at, text, outline } = serde_json::from_slice(line).ok()?;
        Some(Entry { offset, at: Some(at), text, outline })
    };
    lines(bytes).filter_map(entry).collect()
}

/// Works in any `lc_messages`: the parts of a message repeat its time, SQLSTATE and process, and each
/// line break within a part is followed by a tab. `near` is about the time of these bytes.
pub(super) fn of_postgresql(bytes: &[u8], zones: &mut Zones, mut near: WallMillis) -> Vec<Entry> {
    let mut entries: Vec<Entry> = Vec::new();
    for (offset, line) in lines(bytes) {
        // Each database logs in its own encoding.
        let line = String::from_utf8_lossy(line);
        let timed = split_time(&line)
            .and_then(|(local, zone, rest)| Some((zones.in_utc(local, zone, near)?, rest)));
        let (at, text) = timed.map_or((None, &*line), |(at, rest)| (Some(at), rest));
        near = at.unwrap_or(near);
        let continues = |last: &&mut Entry| match at {
            Some(_) => last.at == at && last.text.split(']').next() == text.split(']').next(),
            None => last.at.is_none() || text.starts_with('\t'),
        };
        match entries.last_mut().filter(continues) {
            Some(last) => last.text.extend(["\n", text]),
            None => {
                entries.push(Entry { offset, at, text: text.to_owned(), outline: String::new() })
            }
        }
    }
    entries
}

/// The time of a line with Quorate's `log_line_prefix`, its zone, and the rest. Releases before 0.6.0
/// wrote no SQLSTATE.
fn split_time(line: &str) -> Option<(DateTime, &str, &str)> {
    let (time, rest) = line.split_at_checked("2027-01-02 21:51:40.183".len())?;
    let (zone, rest) = rest.strip_prefix(' ')?.split_once(' ')?;
    rest.split(' ').take(2).find(|word| word.starts_with('[') && word.ends_with(']'))?;
    Some((time.parse().ok()?, zone, rest))
}

/// The lines that are not empty, each with the number of bytes before it.
fn lines(bytes: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    let placed = bytes
        .split(|byte| *byte == b'\n')
        .scan(0, |next, line| Some((std::mem::replace(next, *next + line.len() as u64 + 1), line)));
    placed.filter(|(_, line)| !line.is_empty())
}
