//! A drill's report as one HTML file, which needs no other files.

use maud::{DOCTYPE, Html, html};
use quorate_core::drill::{Millis, Record, Restored};
use quorate_core::human_readable::{bytes, clock};

use super::{COLUMN, Column, Line, Report};

/// Size of the chart in its own units.
const WIDTH: f64 = 960.0;
const HEIGHT: f64 = 220.0;
/// Room below the chart for times, and above it for labels.
const FOOT: f64 = 24.0;
const HEAD: f64 = 64.0;
/// Rows of labels. Neighbours use different rows, so that they do not overlap.
const LABEL_ROWS: usize = 4;
/// Bars that the chart has room for.
const BARS_MAX: usize = 480;

const STYLE: &str = concat!(
    include_str!("../palette.css"),
    "
* { box-sizing: border-box }
body { margin: 0 auto; padding: 2rem 1.25rem 4rem; max-width: 62rem; background: var(--ground);
  color: var(--ink); font: 16px/1.5 system-ui, sans-serif }
h1 { font-size: 1.6rem; margin: 0 0 .25rem; line-height: 1.2 }
h2 { font-size: 1.1rem; margin: 2.25rem 0 .6rem }
p { margin: .4rem 0 } .soft { color: var(--soft) }
.word { display: inline-block; padding: .1rem .6rem; border-radius: 1rem; font-weight: 600;
  border: 1.5px solid currentColor; font-size: 1rem; margin-right: .5rem }
a { color: var(--bar) } .passed { color: var(--good) } .failed { color: var(--bad) } .aborted { color: var(--wait) }
.figures { display: grid; grid-template-columns: repeat(auto-fit, minmax(10.5rem, 1fr)); gap: .75rem;
  margin: 1.25rem 0 }
.figure { background: var(--panel); border: 1px solid var(--line); border-radius: .5rem;
  padding: .7rem .9rem }
.figure b { display: block; font-size: 1.35rem; font-variant-numeric: tabular-nums; line-height: 1.3 }
.figure span { color: var(--soft); font-size: .87rem }
.scroll { overflow-x: auto } svg { display: block; width: 100%; min-width: 40rem; height: auto }
svg text { fill: var(--soft); font: 11px system-ui, sans-serif }
table { border-collapse: collapse; width: 100% } td, th { text-align: left; vertical-align: top;
  padding: .35rem .75rem .35rem 0; border-bottom: 1px solid var(--line) }
th { color: var(--soft); font-weight: 500; font-size: .87rem }
td.time { font-variant-numeric: tabular-nums; white-space: nowrap; color: var(--soft) }
td.held { font-weight: 600; white-space: nowrap }
pre { background: var(--panel); border: 1px solid var(--line); border-radius: .5rem; padding: .8rem 1rem;
  overflow-x: auto; margin: .5rem 0; font: 14px/1.5 ui-monospace, monospace }
footer { margin-top: 3rem; color: var(--soft); font-size: .87rem }
"
);

/// The report as HTML. `back` is the address of the cluster's page; a saved file has no such link.
pub fn page(report: &Report, back: Option<&str>) -> String {
    let record = &report.record;
    let word = record.outcome.word();
    let title = format!("Drill {}: {word}", record.drill);
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) }
                style { (Html::from_already_escaped_const(STYLE)) }
            }
            body {
                @if let Some(back) = back { p { a href=(back) { "← back to the cluster" } } }
                h1 { span class={ "word " (word) } { (word) } "Drill " (record.drill) }
                p { (report.intent) }
                p.soft {
                    "Drill number " (record.id) " on the cluster " (report.cluster) ", "
                    (clock(record.at)) ". The drill took " (record.seconds) " s. The writer was "
                    (record.writer) ", and " (record.conductor) " ran the drill."
                }
                div.figures { @for (value, what) in figures(record) {
                    div.figure { b { (value) } span { (what) } }
                } }
                @if record.drill.archive().is_none() {
                    h2 { "Writes and errors over time" }
                    div.scroll { (picture(report)) }
                }
                h2 { "Checks" }
                div.scroll { table {
                    tr { th { "Passed" } th { "Requirement" } th { "Observation" } }
                    @for check in &record.checks { tr {
                        td class={ "held " (if check.held { "passed" } else { "failed" }) } {
                            (if check.held { "✓ yes" } else { "✗ no" })
                        }
                        td { (check.claim) } td { (check.seen) }
                    } }
                } }
                h2 { "Plan" }
                pre { (report.steps.join("\n")) }
                h2 { "Course" }
                div.scroll { table { @for line in &report.course { tr {
                    td.time { (seconds(line.ms)) } td { (line.text) }
                } } } }
                h2 { "Events of the cluster" }
                div.scroll { table {
                    tr { th { "Time" } th { "Term" } th { "Event" } th { "Reason" } }
                    @for event in &report.events { tr {
                        td.time { (clock(event.at)) } td { (event.term) } td { (event.kind) }
                        td { (event.because) }
                    } }
                } }
                footer {
                    "Made by Quorate " (env!("CARGO_PKG_VERSION")) ". Times count from the start of \
                    the drill."
                }
            }
        }
    }
    .into_string()
}

/// The most important figures, with their meanings.
fn figures(record: &Record) -> Vec<(String, &'static str)> {
    let m = &record.measures;
    if record.drill.archive().is_some() {
        let figures = |restored: Restored| {
            vec![
                (Millis(restored.archive_lag_ms).to_string(), "from commit to archive (RPO)"),
                (
                    Millis(restored.took_ms()).to_string(),
                    "until the restored server answered (RTO)",
                ),
                (bytes(restored.bytes), "unpacked"),
                (bytes(restored.wal_bytes), "WAL replayed"),
            ]
        };
        return m.restore.map(figures).unwrap_or_default();
    }
    let time = |ms: Option<u64>| ms.map(|ms| Millis(ms).to_string());
    let mut figures = vec![
        (m.lost.to_string(), "acknowledged writes lost (RPO)"),
        (Millis(m.write_gap_ms).to_string(), "longest write pause (RTO)"),
    ];
    let timed = [
        (time(m.detection_ms), "until an election began"),
        (time(m.decision_ms), "until the election chose the next writer"),
        (time(m.promotion_ms), "until the next writer accepted clients"),
        (time(m.first_write_ms), "until the next acknowledged write"),
        (time(m.whole_ms), "until every node had returned to normal"),
    ];
    figures.extend(timed.into_iter().filter_map(|(value, what)| Some((value?, what))));
    figures.push((m.acknowledged.to_string(), "writes acknowledged"));
    figures.push((
        format!("{} / {}", m.refused, m.unknown),
        "statements without effect / with unknown outcome",
    ));
    figures.extend(m.lag_bytes.map(|b| (bytes(b), "largest replication lag")));
    figures.extend(m.kept_bytes.map(|b| (bytes(b), "WAL that the slot kept")));
    let caught_up = time(m.region.map(|region| region.catch_up_ms));
    figures.extend(
        caught_up
            .map(|value| (value, "from reconnecting the region until all streams had caught up")),
    );
    let found = time(m.page.map(|page| page.found_ms));
    figures.extend(found.map(|value| (value, "until a scrub of its table had found the page")));
    let repaired = time(m.page.and_then(|page| page.repaired_ms));
    figures.extend(repaired.map(|value| (value, "until the page was repaired")));
    figures
}

/// A bar chart of writes and errors over time, with the drill's steps above it.
fn picture(report: &Report) -> Html {
    let columns = merged(&report.rate);
    let top = columns.iter().map(|c| c.written.max(c.errors)).max().unwrap_or(0).max(1);
    let total_ms = (report.rate.len() as f64 * COLUMN.as_millis() as f64).max(1.0);
    let width = WIDTH / columns.len().max(1) as f64;
    let floor = HEAD + HEIGHT;
    let tall = |n: u32| f64::from(n) / f64::from(top) * HEIGHT;
    let x = |ms: u64| (ms as f64 / total_ms * WIDTH).min(WIDTH);
    let marks: Vec<&Line> = report.course.iter().filter(|l| l.marked).collect();
    let step = tick(total_ms);
    let ticks = (0..).map(|i| i * step).take_while(|ms| (*ms as f64) < total_ms);
    let per_second = 1000.0 / (total_ms / columns.len().max(1) as f64);
    html! {
        svg viewBox=(format!("0 0 {WIDTH} {}", floor + FOOT)) role="img"
            aria-label="Acknowledged writes and errors over time" {
            @for (i, column) in columns.iter().enumerate() {
                @let left = i as f64 * width;
                @if column.written > 0 {
                    rect x=(px(left)) y=(px(floor - tall(column.written))) width=(px(width * 0.86))
                        height=(px(tall(column.written))) fill="var(--bar)" {}
                }
                @if column.errors > 0 {
                    rect x=(px(left)) y=(px(floor - tall(column.errors).max(3.0)))
                        width=(px(width.max(2.0))) height=(px(tall(column.errors).max(3.0)))
                        fill="var(--bad)" {}
                }
            }
            line x1="0" y1=(px(floor)) x2=(px(WIDTH)) y2=(px(floor)) stroke="var(--line)" {}
            @for ms in ticks {
                text x=(px(x(ms))) y=(px(floor + 16.0)) { (ms / 1000) " s" }
            }
            @for (i, mark) in marks.iter().enumerate() {
                @let row = (i % LABEL_ROWS) as f64 * 15.0 + 11.0;
                @let end = x(mark.ms) > WIDTH * 0.75;
                line x1=(px(x(mark.ms))) y1=(px(row + 3.0)) x2=(px(x(mark.ms))) y2=(px(floor))
                    stroke="var(--mark)" stroke-dasharray="3 3" {}
                text x=(px(x(mark.ms) + if end { -4.0 } else { 4.0 })) y=(px(row))
                    text-anchor=(if end { "end" } else { "start" }) { (mark.text) }
            }
        }
        p.soft {
            "Blue: acknowledged writes of all clients together. The highest bar is "
            (format!("{:.0}", f64::from(top) * per_second)) " writes per second. Red: failed \
            statements and logins."
        }
    }
}

/// Sums up neighbours until there are at most [`BARS_MAX`] columns.
fn merged(columns: &[Column]) -> Vec<Column> {
    let each = columns.len().div_ceil(BARS_MAX).max(1);
    let sum = |columns: &[Column]| {
        columns.iter().fold(Column::default(), |sum, c| Column {
            written: sum.written + c.written,
            errors: sum.errors + c.errors,
        })
    };
    columns.chunks(each).map(sum).collect()
}

/// Milliseconds between two times below the chart.
fn tick(total_ms: f64) -> u64 {
    let steps = [1_000, 2_000, 5_000, 10_000, 20_000, 60_000];
    steps.into_iter().find(|s| total_ms / *s as f64 <= 12.0).unwrap_or(300_000)
}

fn px(value: f64) -> String {
    format!("{value:.1}")
}

fn seconds(ms: u64) -> String {
    format!("{}.{:01} s", ms / 1000, ms % 1000 / 100)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_drill_has_wider_bars() {
        let columns = vec![Column { written: 1, errors: 0 }; 1000];
        let merged = merged(&columns);
        assert!(merged.len() <= BARS_MAX);
        assert_eq!(merged.iter().map(|c| c.written).sum::<u32>(), 1000);
    }
}
