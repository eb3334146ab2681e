//! The table of results.

use std::time::Duration;

use super::case::{Case, Event};
use super::measure::{Measured, Outcome, Recovery};
use super::record::WINDOW;
use super::rig::Positions;
use crate::table::seconds;

pub(super) const LEGEND: &str = "\
    Rates before the event cover the second half of the load's time, or the whole build of an \
    index. The pause and the 99th percentile are those of a light writer, and so is the rate of \
    `idle` and `index`. Times count from the beginning of the pause: until the first 5 s with 90 % \
    of the former rate begin, until both standbys stream, and until both also count for commits.";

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

pub(super) fn row(program: &str, case: &Case, measured: &Measured) -> Vec<String> {
    let Measured { before, outcome, command, errors, missing } = measured;
    let name = match case.event {
        Event::Switchover => format!("{case} ({})", seconds(*command)),
        Event::Kill | Event::None => case.to_string(),
    };
    let mut row = vec![program.to_owned(), name, format!("{:.1}", before.rate)];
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
