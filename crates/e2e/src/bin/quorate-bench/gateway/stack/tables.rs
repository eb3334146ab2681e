//! The samples of the comparison with the stack, and their tables.

use clap::ValueEnum;

use super::profile::{COLUMNS, Profile};
use crate::gateway::peers::Encryption;
use crate::table::{markdown, middle};

/// The ways to a database. Those that are compared run one after the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Way {
    Alone,
    PlainAnother,
    PlainStack,
    PlainWriter,
    Another,
    Stack,
    Writer,
    /// The writer's gateway, with `overlap_flush`.
    Overlapped,
}

impl Way {
    pub(super) fn clients(self) -> Encryption {
        match self {
            Self::Alone | Self::PlainAnother | Self::PlainStack | Self::PlainWriter => {
                Encryption::Off
            }
            Self::Another | Self::Stack | Self::Writer | Self::Overlapped => Encryption::On,
        }
    }
}

/// One run.
pub(super) struct Sample {
    pub(super) tps: f64,
    pub(super) profile: Profile,
}

/// All runs of a case on one disk.
pub(super) struct Row {
    pub(super) case: &'static str,
    pub(super) added_ms: u64,
    pub(super) samples: Vec<(Way, Sample)>,
}

impl Row {
    fn of(&self, way: Way) -> impl Iterator<Item = &Sample> {
        self.samples.iter().filter(move |(of, _)| *of == way).map(|(_, sample)| sample)
    }

    fn rate(&self, way: Way) -> String {
        median(self.of(way).map(|it| it.tps), 0)
    }

    /// The median of the rounds' ratios, because the host's speed changes between rounds.
    fn ratio(&self, way: Way, to: Way) -> String {
        median(self.of(way).zip(self.of(to)).map(|(ours, peer)| ours.tps / peer.tps), 2)
    }
}

fn median(values: impl Iterator<Item = f64>, digits: usize) -> String {
    let values: Vec<_> = values.collect();
    if values.is_empty() {
        return "–".to_owned();
    }
    format!("{:.digits$}", middle(values))
}

pub(super) fn throughput(rows: &[Row]) -> String {
    let head = [
        "case",
        "added to a flush",
        "alone /s",
        "encrypting stack /s",
        "writer's gateway",
        "another's",
        "plain stack /s",
        "writer's gateway",
        "another's",
        "with ÷ without the overlap",
    ];
    let cells = |row: &Row| {
        vec![
            row.case.to_owned(),
            format!("{} ms", row.added_ms),
            row.rate(Way::Alone),
            row.rate(Way::Stack),
            row.ratio(Way::Writer, Way::Stack),
            row.ratio(Way::Another, Way::Stack),
            row.rate(Way::PlainStack),
            row.ratio(Way::PlainWriter, Way::PlainStack),
            row.ratio(Way::PlainAnother, Way::PlainStack),
            row.ratio(Way::Overlapped, Way::Writer),
        ]
    };
    markdown(&head, &rows.iter().map(cells).collect::<Vec<_>>())
}

/// Of the ways that encrypt.
pub(super) fn profiles(rows: &[Row]) -> String {
    let mut lines = Vec::new();
    for row in rows {
        let ways = [Way::Stack, Way::Writer, Way::Another, Way::Overlapped].into_iter();
        for way in ways.filter(|way| row.of(*way).next().is_some()) {
            let figure = |column: usize| median(row.of(way).map(|it| it.profile[column]), 0);
            let mut cells = vec![format!("{}, {} ms, {way:?}", row.case, row.added_ms)];
            cells.extend((0..COLUMNS.len()).map(figure));
            lines.push(cells);
        }
    }
    markdown(&[&["run"], &COLUMNS[..]].concat(), &lines)
}
