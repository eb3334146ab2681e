//! The tables of results.

use std::collections::BTreeSet;
use std::time::Duration;

use super::case::{Case, Event};
use super::measure::{Measured, Outcome, Recovery};
use super::record::WINDOW;
use super::rig::Positions;
use crate::table::{markdown, middle, seconds};

pub(super) const LEGEND: &str = "\
    Rates before the event cover the second half of the load's time, or the whole build of an \
    index. The pause and the 99th percentile are those of a light writer, and so is the rate of \
    `idle` and `index`. Times count from the beginning of the pause: until the first 5 s with 90 % \
    of the former rate begin, until both standbys stream, and until both also count for commits. \
    The last two count from a lost host's start.";

/// One event, under one program.
pub(super) struct Run {
    pub(super) program: &'static str,
    pub(super) case: Case,
    pub(super) measured: Measured,
}

pub(super) const HEAD: [&str; 15] = [
    "program",
    "case",
    "transactions/s",
    "p99",
    "WAL, MB/s",
    "replay, MB/s",
    "backlog, bytes",
    "forecast",
    "pause",
    "first 5 s",
    "90 % after",
    "both stream after",
    "three nodes after",
    "errors",
    "missing",
];

pub(super) fn row(Run { program, case, measured }: &Run) -> Vec<String> {
    let Measured { before, outcome, command, errors, missing, .. } = measured;
    let name = match case.event {
        Event::Switchover => format!("{case} ({})", seconds(*command)),
        Event::Kill | Event::Silence | Event::None => case.to_string(),
    };
    let mut row = vec![(*program).to_owned(), name, format!("{:.1}", before.rate)];
    row.push(before.p99.map(|it| format!("{:.1} ms", it.as_secs_f64() * 1e3)).unwrap_or_default());
    row.extend(before.positions.as_ref().map(wal).unwrap_or_default());
    row.push(before.forecast.map(seconds).unwrap_or_default());
    row.extend(match outcome {
        Outcome::NoEvent => Default::default(),
        Outcome::Refused => ["refused", "", "", "", ""].map(str::to_owned),
        Outcome::Changed(it) => recovery(it, before.rate),
    });
    row.push(list(errors.iter().map(|(code, count)| format!("{code}: {count}"))));
    row.push(missing.to_string());
    row.into_iter().map(|cell| if cell.is_empty() { "–".to_owned() } else { cell }).collect()
}

/// The runs of each key, in the order of their first ones.
pub(super) fn groups<'a, K: PartialEq>(
    runs: impl IntoIterator<Item = &'a Run>,
    key: impl Fn(&Run) -> K,
) -> Vec<(K, Vec<&'a Run>)> {
    let mut groups: Vec<(K, Vec<_>)> = Vec::new();
    for run in runs {
        match groups.iter_mut().find(|(other, _)| *other == key(run)) {
            Some((_, group)) => group.push(run),
            None => groups.push((key(run), vec![run])),
        }
    }
    groups
}

/// The medians of each case, with the programs below each other.
pub(super) fn summary(runs: &[Run]) -> String {
    let head = [
        "case",
        "program",
        "commits/s before",
        "write pause",
        "failed requests",
        "90 % of the rate after",
        "third node counts after",
        "its repair",
    ];
    let mut rows = Vec::new();
    for (mut title, runs) in groups(runs, |run| run.case.title()) {
        for (program, runs) in groups(runs, |run| run.program) {
            let mut row = vec![std::mem::take(&mut title), program.to_owned()];
            row.extend(medians(&runs));
            rows.push(row);
        }
    }
    markdown(&head, &rows)
}

fn medians(runs: &[&Run]) -> [String; 6] {
    let of = |figure: fn(&Measured) -> f64| {
        format!("{:.0}", middle(runs.iter().map(|run| figure(&run.measured)).collect()))
    };
    let rate = of(|it| it.before.rate);
    let errors = of(|it| it.errors.values().sum::<usize>() as f64);
    let changes = runs.iter().map(|run| match &run.measured.outcome {
        Outcome::Changed(recovery) => Ok(recovery),
        Outcome::NoEvent => Err("–"),
        Outcome::Refused => Err("refused"),
    });
    let changes = match changes.collect::<Result<Vec<_>, _>>() {
        Ok(changes) => changes,
        Err(why) => return [&rate, why, &errors, "–", "–", "–"].map(str::to_owned),
    };
    // A time that was not reached sorts last.
    let median = |time: fn(&Recovery) -> Option<Duration>| {
        let mut sorted = changes.clone();
        sorted.sort_by_key(|it| time(it).unwrap_or(Duration::MAX));
        recovery(sorted[sorted.len() / 2], 1.0)
    };
    let [mut pause, ..] = median(|it| Some(it.pause));
    let [_, _, former_rate_after, ..] = median(|it| it.former_rate_after);
    let [.., three_nodes_after] = median(|it| it.three_nodes_after);
    if let Some(worst) = changes.iter().map(|it| it.pause).max().filter(|_| changes.len() > 1) {
        pause += &format!(", at worst {}", seconds(worst));
    }
    let repairs: BTreeSet<_> = changes.iter().map(|it| it.repair.unwrap_or("none")).collect();
    let repairs = Vec::from_iter(repairs).join(" or ");
    [rate, pause, errors, former_rate_after, three_nodes_after, repairs]
}

fn wal((first, last): &(Positions, Positions)) -> [String; 3] {
    let time = (last.at - first.at).as_secs_f64();
    let rate =
        |(from, to): (&u64, &u64)| format!("{:.1}", to.saturating_sub(*from) as f64 / 1e6 / time);
    [
        rate((&first.written, &last.written)),
        list(first.replayed.iter().zip(&last.replayed).map(rate)),
        list(last.backlogs().map(|bytes| bytes.to_string())),
    ]
}

fn recovery(it: &Recovery, former_rate: f64) -> [String; 5] {
    let time = |time: Option<Duration>, watched: Duration| match time {
        Some(time) => format!("{:.1} s", time.as_secs_f64()),
        None => format!("over {} s", watched.as_secs()),
    };
    [
        seconds(it.pause),
        format!("{:.1} ({:.0} %)", it.first_rate, 100.0 * it.first_rate / former_rate),
        time(it.former_rate_after, it.watched.saturating_sub(WINDOW)),
        time(it.streams_after, it.watched),
        time(it.three_nodes_after, it.watched),
    ]
}

fn list(items: impl Iterator<Item = String>) -> String {
    items.collect::<Vec<_>>().join(", ")
}
