//! The samples of the comparison with the stack, and their tables.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use clap::ValueEnum;

use super::profile::{COLUMNS, Profile};
use crate::gateway::peers::Encryption;
use crate::table::{markdown, middle};

/// The ways to a database. Those that are compared run one after the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Way {
    Alone,
    PlainStack,
    PlainWriter,
    AnotherStack,
    Another,
    Stack,
    Writer,
    /// The writer's gateway, with `overlap_flush = false`.
    WithoutOverlap,
}

impl Way {
    pub(super) fn clients(self) -> Encryption {
        match self {
            Self::Alone | Self::PlainStack | Self::PlainWriter => Encryption::Off,
            Self::AnotherStack
            | Self::Another
            | Self::Stack
            | Self::Writer
            | Self::WithoutOverlap => Encryption::On,
        }
    }
}

/// What the hosts' network and disks add.
#[derive(Debug, Clone, Copy)]
pub(super) struct Place {
    pub(super) round_trip: Duration,
    pub(super) flush: Duration,
}

impl Place {
    /// A way that commits sooner has escaped the delays.
    pub(super) fn least_commit_time(self, way: Way) -> Duration {
        match way {
            Way::Alone => self.flush,
            Way::PlainWriter | Way::Writer => self.flush + self.round_trip,
            Way::Another => self.flush + 2 * self.round_trip,
            Way::PlainStack | Way::Stack | Way::WithoutOverlap => 2 * self.flush + self.round_trip,
            Way::AnotherStack => 2 * (self.flush + self.round_trip),
        }
    }
}

impl FromStr for Place {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let time = |ms: &str| Some(Duration::from_millis(ms.parse::<u16>().ok()?.into()));
        let times = text.split_once(':').and_then(|(line, disk)| time(line).zip(time(disk)));
        let (round_trip, flush) = times.ok_or("use two numbers of milliseconds, such as 1:2")?;
        Ok(Self { round_trip, flush })
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "round trip +{} ms, flush +{} ms",
            self.round_trip.as_millis(),
            self.flush.as_millis()
        )
    }
}

/// One run.
pub(super) struct Sample {
    pub(super) tps: f64,
    pub(super) profile: Profile,
}

/// All runs of a case in one place.
pub(super) struct Row {
    pub(super) case: &'static str,
    pub(super) place: Place,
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

/// Leaves out the columns of ways that were not measured.
pub(super) fn throughput(rows: &[Row]) -> String {
    // A way's rate, or its ratio to another's.
    let columns = [
        ("alone /s", Way::Alone, None),
        ("stack /s", Way::Stack, None),
        ("Quorate ÷ stack", Way::Writer, Some(Way::Stack)),
        ("both through another host", Way::Another, Some(Way::AnotherStack)),
        ("Quorate ÷ plain stack", Way::PlainWriter, Some(Way::PlainStack)),
        ("with ÷ without the overlap", Way::Writer, Some(Way::WithoutOverlap)),
    ];
    let is_measured = |way| rows.iter().any(|row| row.of(way).next().is_some());
    let columns: Vec<_> = columns
        .iter()
        .filter(|(_, way, to)| is_measured(*way) && to.is_none_or(is_measured))
        .collect();
    let cells = |row: &Row| {
        let figures =
            columns.iter().map(|(_, way, to)| to.map_or(row.rate(*way), |to| row.ratio(*way, to)));
        [row.case.to_owned()].into_iter().chain(figures).collect()
    };
    let head: Vec<_> = ["case"].into_iter().chain(columns.iter().map(|(name, ..)| *name)).collect();
    markdown(&head, &rows.iter().map(cells).collect::<Vec<_>>())
}

/// Of the ways that encrypt.
pub(super) fn profiles(rows: &[Row]) -> String {
    let mut lines = Vec::new();
    for row in rows {
        let ways = [Way::Stack, Way::Writer, Way::Another, Way::WithoutOverlap].into_iter();
        for way in ways.filter(|way| row.of(*way).next().is_some()) {
            let figure = |column: usize| median(row.of(way).map(|it| it.profile[column]), 0);
            let mut cells = vec![format!("{}, {}, {way:?}", row.case, row.place)];
            cells.extend((0..COLUMNS.len()).map(figure));
            lines.push(cells);
        }
    }
    markdown(&[&["run"], &COLUMNS[..]].concat(), &lines)
}
