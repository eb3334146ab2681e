//! Reads a server's control file, by `pg_controldata`, and finds the end of its WAL.

use std::collections::BTreeMap;
use std::str::FromStr;

use quorate_core::{Lsn, TimelineId};

use crate::base::{Error, ServerOptions, tool};
use crate::wal::timelines;

/// The parts of the control file that matter to Quorate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ControlData {
    /// Identifies the database system; equal on every copy.
    pub system_id: u64,
    /// `in production`, `shut down`, `in archive recovery`, `shut down in recovery`, …
    pub state: String,
    /// The position from which the latest checkpoint replays.
    pub redo: Lsn,
    /// The timeline of the latest checkpoint.
    pub timeline: TimelineId,
    /// Recovery must reach this position before the copy is consistent; 0/0 when there is no such
    /// limit.
    pub min_recovery_end: Lsn,
    /// The timeline of that position; 0 when there is none.
    pub min_recovery_timeline: TimelineId,
    /// Start of the base backup that created this data; 0/0 once recovery has reached the backup's
    /// end.
    pub copy_begun: Lsn,
    /// 0 when data checksums are off.
    pub checksum_version: u32,
    /// Whether hint-bit changes are logged.
    pub wal_log_hints: bool,
    /// Bytes of one WAL segment.
    pub segment_bytes: u64,
    /// The counter with which unlogged GiST indexes order their changes.
    pub unlogged_counter: Lsn,
    /// The first transaction whose commit time is known, if `track_commit_timestamp` is on.
    pub oldest_commit_time: Option<u32>,
    /// The writer's values of parameters for which a standby needs at least the same value.
    pub least: BTreeMap<&'static str, u64>,
}

/// Parameters for which a standby needs at least the writer's value.
const LEAST: [&str; 5] = [
    "max_connections",
    "max_worker_processes",
    "max_wal_senders",
    "max_prepared_xacts",
    "max_locks_per_xact",
];

impl ControlData {
    /// Whether the server was shut down cleanly, as writer or as standby.
    pub fn is_clean(&self) -> bool {
        self.state == "shut down" || self.state == "shut down in recovery"
    }
}

/// Reads the control file of a data directory.
///
/// # Errors
/// [`Error::Tool`] when there is no readable control file, [`Error::Unreadable`].
pub async fn read(options: &ServerOptions) -> Result<ControlData, Error> {
    let mut command = tool::command(options, "pg_controldata");
    command.arg("-D").arg(&options.data_dir);
    let mut text = String::new();
    let outcome = tool::run(command, None, |line| {
        text.push_str(line);
        text.push('\n');
    })
    .await?;
    outcome.success("pg_controldata")?;
    parse(&text)
}

/// The end of a stopped server's WAL, with its timeline. This is the end of the last complete
/// record, or of the bytes of an incomplete one. `None` when `pg_waldump` cannot find it, or the
/// WAL ends before the position that the data needs.
///
/// # Errors
/// [`Error::Io`], [`Error::Unreadable`] when there is no WAL at all.
pub async fn log_end(
    options: &ServerOptions,
    control: &ControlData,
) -> Result<Option<(TimelineId, Lsn)>, Error> {
    let bytes = control.segment_bytes;
    let timeline = timelines::held(&options.data_dir, Lsn(u64::MAX), bytes)?;
    let forked = timelines::forks(&options.data_dir, timeline)?.last().map(|(_, at)| *at);
    let known = control.redo.max(control.min_recovery_end).max(forked.unwrap_or_default());
    let newest = timelines::newest_segment(&options.data_dir, bytes)?;
    let last = timelines::segment_number(&newest, bytes).unwrap_or_default();
    // A record ends at `known`, perhaps the last one. This record may have begun a few segments
    // before.
    for segment in (0..=known.0.saturating_sub(1) / bytes).rev() {
        let command = waldump(options, &["--quiet".to_owned()], timeline, [segment, last], bytes);
        let outcome = tool::run(command, None, |_| {}).await?;
        if !outcome.output.contains("could not find a valid record") {
            let full = outcome.status.success().then_some(Lsn((last + 1) * bytes));
            let end = full.or_else(|| end_in(&outcome.output, bytes)).filter(|end| *end >= known);
            return Ok(end.map(|end| (timeline, end)));
        }
    }
    Ok(None)
}

/// Whether the last record before `end` is a primary's shutdown checkpoint.
///
/// # Errors
/// [`Error::Io`].
pub async fn ends_with_shutdown(
    options: &ServerOptions,
    (timeline, end): (TimelineId, Lsn),
    segment_bytes: u64,
) -> Result<bool, Error> {
    /// More than a checkpoint's record and a page's header.
    const RECORD_BYTES_MAX: u64 = 256;
    let before = end.0.saturating_sub(RECORD_BYTES_MAX);
    // A server that archives begins a new segment first, so the one before ends with zeros.
    for start in [before, before.max(end.0 - end.0 % segment_bytes)] {
        let range = [format!("--start={}", Lsn(start)), format!("--end={end}")];
        let segments = [start, end.0.saturating_sub(1)].map(|at| at / segment_bytes);
        let command = waldump(options, &range, timeline, segments, segment_bytes);
        let mut last = None;
        tool::run(command, None, |line| {
            if let Some((_, what)) = line.split_once("desc: ") {
                last = Some(what.starts_with("CHECKPOINT_SHUTDOWN"));
            }
        })
        .await?;
        if last == Some(true) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// `pg_waldump` from one segment to another. Without their names, it takes the size of segments from
/// any file, and fails if PostgreSQL has made that one in advance.
fn waldump(
    options: &ServerOptions,
    arguments: &[String],
    timeline: TimelineId,
    segments: [u64; 2],
    segment_bytes: u64,
) -> std::process::Command {
    let mut command = tool::command(options, "pg_waldump");
    command.args(arguments).arg("--path").arg(options.data_dir.join("pg_wal"));
    command.args(segments.map(|number| timelines::segment_name(timeline, number, segment_bytes)));
    command
}

/// Finds the end in `pg_waldump`'s error. The tool stops at the first incomplete record and reports
/// the byte: `… invalid record length at 0/1528510: wanted 24, got 0`. Where a record was cut
/// short, it reports `… invalid magic number 0000 in WAL segment 000000010000000000000005, LSN
/// 0/141C000, offset 114688`, or that the next segment's file is missing.
fn end_in(said: &str, segment_bytes: u64) -> Option<Lsn> {
    let after = |mark: &str| {
        let (_, rest) = said.rsplit_once(mark)?;
        rest.split([',', ':', ';', ' ', '"']).next()
    };
    let start_of =
        |name: &str| Some(timelines::segment_number(name, segment_bytes)? * segment_bytes);
    let start = after(" segment ").and_then(start_of);
    if let (Some(start), Some(offset)) = (start, after(", offset ")) {
        return Some(Lsn(start + offset.parse::<u64>().ok()?));
    }
    if said.contains("could not find file") {
        return after("could not find file \"").and_then(start_of).map(Lsn);
    }
    let (_, why) = said.split_once("error in WAL record at ")?;
    why.split(" at ").skip(1).find_map(|rest| rest.split([',', ':', ';', ' ']).next()?.parse().ok())
}

fn parse(text: &str) -> Result<ControlData, Error> {
    Ok(ControlData {
        system_id: field(text, "Database system identifier")?,
        state: field(text, "Database cluster state")?,
        redo: field(text, "Latest checkpoint's REDO location")?,
        timeline: TimelineId(field(text, "Latest checkpoint's TimeLineID")?),
        min_recovery_end: field(text, "Minimum recovery ending location")?,
        min_recovery_timeline: TimelineId(field(text, "Min recovery ending loc's timeline")?),
        copy_begun: field(text, "Backup start location")?,
        checksum_version: field(text, "Data page checksum version")?,
        wal_log_hints: field::<String>(text, "wal_log_hints setting")? == "on",
        segment_bytes: field(text, "Bytes per WAL segment")?,
        unlogged_counter: field(text, "Fake LSN counter for unlogged rels").unwrap_or_default(),
        oldest_commit_time: field(text, "Latest checkpoint's oldestCommitTsXid")
            .ok()
            .filter(|id| *id != 0),
        least: LEAST.into_iter().filter_map(|name| Some((name, setting(text, name)?))).collect(),
    })
}

/// `max_connections setting: 100`.
fn setting(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|l| l.strip_prefix(name)?.strip_prefix(" setting:"))?;
    line.trim().parse().ok()
}

fn field<T: FromStr>(text: &str, name: &'static str) -> Result<T, Error> {
    let value = text
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
        .map(str::trim)
        .unwrap_or_default();
    value.parse().map_err(|_| Error::Unreadable { what: name, value: value.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wal_ends_where_reading_it_fails() {
        for (said, end) in [
            (
                "pg_waldump: error: error in WAL record at 0/15284D8: invalid record length at \
                 0/1528510: wanted 24, got 0",
                Some(0x152_8510),
            ),
            (
                "pg_waldump: error: error in WAL record at 0/15284D8: invalid record length at \
                 0/1528510: expected at least 24, got 0; first record is after 0/1000230, at \
                 0/1000258, skipping over 40 bytes",
                Some(0x152_8510),
            ),
            (
                "pg_waldump: error: error in WAL record at 0/141BFA8: invalid magic number 0000 in \
                 WAL segment 000000020000000000000005, LSN 0/141C000, offset 114688",
                Some(0x141_C000),
            ),
            (
                "pg_waldump: error: error in WAL record at 0/141BFA8: unexpected pageaddr 0/41C000 in \
                 log segment 000000020000000000000005, offset 114688",
                Some(0x141_C000),
            ),
            (
                "pg_waldump: error: could not find file \"000000020000000000000006\": No such file",
                Some(0x180_0000),
            ),
            ("pg_waldump: fatal: out of memory", None),
        ] {
            assert_eq!(end_in(said, 4 << 20), end.map(Lsn), "{said}");
        }
    }

    #[test]
    fn the_fields_are_found_and_their_absence_is_named() {
        let text = "Database system identifier:           7370000000000000001
Database cluster state:               shut down in recovery
Latest checkpoint's REDO location:    0/3000028
Latest checkpoint's TimeLineID:       7
Minimum recovery ending location:     0/30000A0
Min recovery ending loc's timeline:   7
Backup start location:                0/0
wal_log_hints setting:                on
max_connections setting:              300
Bytes per WAL segment:                16777216
Data page checksum version:           1
";
        let data = parse(text).unwrap();
        assert_eq!((data.timeline, data.redo), (TimelineId(7), Lsn(0x300_0028)));
        assert!(data.is_clean() && data.wal_log_hints);
        assert_eq!(data.least, BTreeMap::from([("max_connections", 300)]));
        let err = parse(&text.replace("Bytes per", "Bites per")).unwrap_err();
        assert!(err.to_string().contains("Bytes per WAL segment"), "{err}");
    }
}
