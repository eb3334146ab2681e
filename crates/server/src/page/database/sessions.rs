//! Each node's active sessions in the last hour, as stacked bars, and the applications behind them.

use std::cmp::Reverse;

use maud::{Html, html};
use quorate_api::database::{DatabaseReport, INTERVAL_MS, Interval, NodeDatabase, Wait};
use quorate_api::queries::{MINUTES_MAX, greatest};
use quorate_core::NodeId;
use quorate_core::state::WallMillis;

use super::{ROWS_MAX, listing};
use crate::markup::{ms, time};

/// Nodes with a chart, which has up to ten kilobytes.
const CHARTS_MAX: usize = 6;
/// Changes of writer that the legend lists.
const WRITERS_MAX: usize = 5;
const HOUR_MS: u64 = MINUTES_MAX as u64 * 60_000;
/// A chart's measures, in its own units.
const BAR: u64 = 3;
const LEFT: u64 = 28;
const RIGHT: u64 = LEFT + BAR * (HOUR_MS / INTERVAL_MS + 1);
const TOP: f64 = 8.0;
const BASE: f64 = 108.0;
const HEIGHT: f64 = 124.0;

pub(super) fn sessions(report: &DatabaseReport) -> Html {
    let mut nodes = Vec::from_iter(&report.nodes);
    let busy = |node: &NodeDatabase| node.intervals.iter().map(total).sum::<f64>() as u64;
    nodes.sort_by_key(|(name, node)| (Some(**name) != report.writer, Reverse(busy(node))));
    nodes.truncate(CHARTS_MAX);
    nodes.sort_by_key(|(name, _)| **name);
    // One even scale, so that the nodes can be compared.
    let most = (nodes.iter().map(|(_, node)| highest(node)).fold(2.0, f64::max) / 2.0).ceil() * 2.0;
    let writers = report.new_writers.iter().rev().take(WRITERS_MAX).rev();
    let writers = Vec::from_iter(writers.map(|it| format!("{} at {}", it.node, time(it.at))));
    html! {
        div.charts { @for (name, node) in &nodes { (chart(report, **name, node, most)) } }
        p.legend {
            "Sessions use or wait for: "
            @for wait in Wait::ALL { span class=(class(wait)) { (wait.word()) } " " }
        }
        p.soft {
            "Each bar is the mean of half a minute. The base line is missing where a node has no samples."
            @if !writers.is_empty() { " Dashed lines mark new writers: " (writers.join(", ")) " UTC." }
            @if nodes.len() < report.nodes.len() { " Less busy nodes have no chart." }
        }
        (applications(report))
    }
}

fn chart(report: &DatabaseReport, name: NodeId, node: &NodeDatabase, most: f64) -> Html {
    let from = (report.at - report.at % INTERVAL_MS).saturating_sub(HOUR_MS);
    let x = |at: WallMillis| (LEFT + at.saturating_sub(from) * BAR / INTERVAL_MS).min(RIGHT - 1);
    let y = |sessions: f64| (BASE - sessions / most * (BASE - TOP)).round();
    let bars = |wait: Wait| {
        let bar = |it: &Interval| {
            let below: f64 = it.sessions.range(..wait).map(|(_, mean)| mean).sum();
            Some(format!("M{} {}V{}", x(it.at) + 1, y(below), y(below + it.sessions.get(&wait)?)))
        };
        node.intervals.iter().filter_map(bar).collect::<String>()
    };
    let sampled =
        Vec::from_iter(node.intervals.iter().map(|it| format!("M{} {BASE}h{BAR}", x(it.at))));
    let last = node.intervals.last().filter(|it| report.at < it.at + 2 * INTERVAL_MS);
    let now = last.map_or_else(|| "unknown".to_owned(), |it| format!("{:.1}", total(it)));
    let role = if Some(name) == report.writer { "writer, " } else { "" };
    let caption = format!("{role}now {now}, highest {:.1}", highest(node));
    html! { figure.chart {
        figcaption { b { (name) } " " span.soft { (caption) } }
        svg viewBox={ "0 0 " (RIGHT) " " (HEIGHT) } role="img" aria-label={ "Active sessions of " (name) ": " (caption) } {
            @for level in [most / 2.0, most] {
                line.grid x1=(LEFT) x2=(RIGHT) y1=(y(level)) y2=(y(level)) {}
                text x=(LEFT - 4) y=(y(level) + 3.0) text-anchor="end" { (level) }
            }
            @for wait in Wait::ALL { path class={ "bars " (class(wait)) } d=(bars(wait)) {} }
            path.sampled d=(sampled.concat()) {}
            @for new in &report.new_writers {
                line.term x1=(x(new.at)) x2=(x(new.at)) y1="0" y2=(BASE) {
                    title { (new.node) " writes from " (time(new.at)) }
                }
            }
            text x=(LEFT) y=(HEIGHT - 3.0) { "−1 hour" }
            text x=(RIGHT) y=(HEIGHT - 3.0) text-anchor="end" { "now" }
        }
    } }
}

fn applications(report: &DatabaseReport) -> Html {
    let all =
        report.nodes.iter().flat_map(|(name, it)| it.applications.iter().map(move |it| (name, it)));
    let busiest = greatest(all, ROWS_MAX, |(_, it)| it.active_ms);
    let rows = busiest.iter().map(|(node, it)| {
        let cells = [&ms(it.active_ms), it.wait.word(), &it.application, &it.role, &it.database];
        let [active, wait, application, role, database] = cells.map(str::to_owned);
        ([active, wait, application, role, database, node.to_string()], None)
    });
    let columns = ["Active", "Mostly", "Application", "Role", "Database", "Node"];
    html! { @if !busiest.is_empty() {
        details #db-applications {
            summary { "By application" }
            (listing("The busiest applications", (columns, 0..1), rows))
        }
    } }
}

fn class(wait: Wait) -> String {
    format!("on-{}", wait.word())
}

fn total(interval: &Interval) -> f64 {
    // An empty sum is -0.
    interval.sessions.values().sum::<f64>().abs()
}

fn highest(node: &NodeDatabase) -> f64 {
    node.intervals.iter().map(total).fold(0.0, f64::max)
}
