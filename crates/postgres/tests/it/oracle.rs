//! Compares Quorate's readers of WAL and of the control file with PostgreSQL's own programs.

use std::process::Command;

use quorate_core::backup::Segment;
use quorate_core::{Lsn, TimelineId};
use quorate_postgres::{
    ServerOptions, ask_pg_controldata, ends_with_shutdown, history, last_segment_end, log_end,
    position_at, read_control_data,
};
use quorate_wal::ControlFile;

/// For the directory of a stopped server. Returns the end of its WAL.
pub(crate) async fn assert_read_alike(options: &ServerOptions) -> Option<Lsn> {
    let file = std::fs::read(options.data_dir.join(ControlFile::PATH)).unwrap();
    assert!(ControlFile::parse(&file).is_some(), "the control file has an unknown layout");
    let control = read_control_data(options).await.unwrap();
    assert_eq!(control, ask_pg_controldata(options).await.unwrap());

    let size = control.segment_bytes;
    let timeline = position_at(options, Lsn(u64::MAX), size).unwrap().tli;
    let fork = history(options, timeline).unwrap().last().map_or(Lsn(0), |(_, at)| *at);
    let known = control.redo.max(control.min_recovery_end).max(fork);
    let dump = Dump { options, timeline, size };
    let end = log_end(options, &control).await.unwrap().map(|(_, end)| end);
    match (dump.end(known), end) {
        // `pg_waldump` reads only one timeline's files, which lack the record before the fork.
        (None, Some(_)) if fork.0 / size == known.0 / size && known == fork => {}
        (expected, _) => assert_eq!(end, expected, "the end of the WAL after {known}"),
    }
    if let Some(end) = end {
        let found = ends_with_shutdown(options, (timeline, end), size).await.unwrap();
        assert_eq!(found, dump.ends_with_shutdown(end), "the last record before {end}");
    }
    end
}

struct Dump<'a> {
    options: &'a ServerOptions,
    timeline: TimelineId,
    size: u64,
}

impl Dump<'_> {
    /// Where reading fails, if that is at `known` or later.
    fn end(&self, known: Lsn) -> Option<Lsn> {
        let files_end = last_segment_end(self.options, self.size).unwrap();
        for first in (0..=known.0.saturating_sub(1) / self.size).rev() {
            let output = self.run(&["--quiet".to_owned()], [first, files_end.0 / self.size - 1]);
            let said = String::from_utf8_lossy(&output.stderr);
            if !said.contains("could not find a valid record") {
                let whole = output.status.success().then_some(files_end);
                return whole
                    .or_else(|| end_in(said.trim(), self.size))
                    .filter(|end| *end >= known);
            }
        }
        None
    }

    fn ends_with_shutdown(&self, end: Lsn) -> bool {
        let last = (end.0 - 1) / self.size;
        let output = self.run(&[format!("--end={end}")], [last, last]);
        let listed = String::from_utf8_lossy(&output.stdout);
        let record = listed.lines().rfind(|line| line.contains("desc: "));
        record.is_some_and(|line| line.contains("desc: CHECKPOINT_SHUTDOWN"))
    }

    fn run(&self, arguments: &[String], segments: [u64; 2]) -> std::process::Output {
        let name = |number| Segment { timeline: self.timeline, number }.file_name(self.size);
        let mut command = Command::new(self.options.install.tool("pg_waldump"));
        command.env("LC_ALL", "C").args(arguments);
        command.arg("--path").arg(self.options.data_dir.join("pg_wal"));
        command.args(segments.map(name)).output().unwrap()
    }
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
    let start_of = |name: &str| Some(Segment::parse(name, segment_bytes)?.begin(segment_bytes).0);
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
