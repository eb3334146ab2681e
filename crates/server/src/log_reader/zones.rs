//! Converts the times in PostgreSQL's log to UTC. They are in `log_timezone`, and name only its
//! abbreviation: IST can be India, Ireland or Israel.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::PathBuf;

use jiff::civil::DateTime;
use jiff::tz::{self, AmbiguousOffset, TimeZone};
use quorate_core::calendar;
use quorate_core::state::WallMillis;

/// The files that can set `log_timezone`. The last one wins.
const FILES: [&str; 3] = ["postgresql.conf", "quorate.conf", "postgresql.auto.conf"];
/// Most bytes that are read of each.
const FILE_BYTES_MAX: u64 = 2 << 20;
/// Most abbreviations that one request looks up, because each may search all zones.
const LOOKUPS_MAX: usize = 16;

pub(super) struct Zones {
    data_dir: PathBuf,
    /// Seconds ahead of UTC, by abbreviation.
    offsets: BTreeMap<String, i32>,
}

impl Zones {
    pub(super) fn new(data_dir: PathBuf) -> Self {
        Self { data_dir, offsets: BTreeMap::new() }
    }

    /// Of several possible times, this returns the one closest to `near`.
    pub(super) fn in_utc(
        &mut self,
        local: DateTime,
        name: &str,
        near: WallMillis,
    ) -> Option<WallMillis> {
        let shown = calendar::millis(local)?;
        let at = |offset: i32| shown.saturating_add_signed(i64::from(offset) * -1000);
        if !self.offsets.contains_key(name) && self.offsets.len() < LOOKUPS_MAX {
            let offsets = self.possible(local, name).into_iter();
            self.offsets.insert(name.to_owned(), offsets.min_by_key(|it| at(*it).abs_diff(near))?);
        }
        self.offsets.get(name).copied().map(at)
    }

    fn possible(&self, local: DateTime, name: &str) -> Vec<i32> {
        let configured = self.configured().iter().rev().find_map(|zone| offset(zone, local, name));
        if let Some(known) = configured.or(["UTC", "GMT"].contains(&name).then_some(0)) {
            return vec![known];
        }
        // The line is from before a change of the setting.
        let all = tz::db().available().filter_map(|it| tz::db().get(it.as_str()).ok());
        let found: Vec<_> = all.filter_map(|zone| offset(&zone, local, name)).collect();
        let quarter_hours = (-14 * 3600..=14 * 3600).step_by(900);
        if found.is_empty() { quarter_hours.collect() } else { found }
    }

    /// Reads the files, because PostgreSQL may be down.
    fn configured(&self) -> Vec<TimeZone> {
        let mut bytes = Vec::new();
        for file in FILES.iter().filter_map(|it| super::files::open(&self.data_dir.join(it)).ok()) {
            let _ = file.take(FILE_BYTES_MAX).read_to_end(&mut bytes);
            bytes.push(b'\n');
        }
        let zone = |line: &str| {
            let mut words = line.split([' ', '\t', '=', '\'']).filter(|it| !it.is_empty());
            words.next().filter(|it| it.eq_ignore_ascii_case("log_timezone"))?;
            let name = words.next()?;
            TimeZone::get(name).or_else(|_| TimeZone::posix(name)).ok()
        };
        String::from_utf8_lossy(&bytes).lines().filter_map(zone).collect()
    }
}

/// A zone's offset while its clocks show this time with this abbreviation.
fn offset(zone: &TimeZone, local: DateTime, name: &str) -> Option<i32> {
    let offsets = match zone.to_ambiguous_timestamp(local).offset() {
        AmbiguousOffset::Unambiguous { offset } => [offset; 2],
        AmbiguousOffset::Fold { before, after } => [before, after],
        AmbiguousOffset::Gap { .. } => return None,
    };
    let shows = |at| zone.to_offset_info(at).abbreviation().eq_ignore_ascii_case(name);
    offsets.into_iter().find(|it| it.to_timestamp(local).is_ok_and(shows)).map(tz::Offset::seconds)
}
