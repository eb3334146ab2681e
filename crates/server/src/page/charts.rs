//! SVG charts of each standby's replication lag, and of the gateway's throughput and latency.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use maud::{Html, html};
use quorate_api::status::{ClusterStatus, Member};
use quorate_api::traffic::Tick;
use quorate_core::NodeId;
use quorate_core::human_readable::seconds;
use quorate_core::lag::Point;
use quorate_core::state::{NodeKind, WallMillis};

use super::cluster::ordered;
use super::limits::{CHART_POINTS_MAX, CHARTS_MAX, TREND_EVERY, TREND_POINTS_MAX};
use super::picture::{LagHistory, Period};
use crate::markup::{ms, us};

/// Size of a chart in its own units, which are pixels if the chart is this wide on the screen.
const WIDTH: f64 = 340.0;
const HEIGHT: f64 = 92.0;
/// Room for the scale on the left, the times at the bottom, and the highest label at the top.
const LEFT: f64 = 38.0;
const FOOT: f64 = 14.0;
const TOP: f64 = 6.0;
/// Bottom of the scale. Smaller lags are drawn there too.
const FLOOR_MS: f64 = 1.0;

/// Charts of the standbys with the highest lag, and a list of the others.
pub(super) fn charts(
    status: &ClusterStatus,
    lags: &LagHistory,
    period: Period,
    now: WallMillis,
) -> Html {
    let copies = ordered(status).into_iter().filter(|(_, m)| m.node.kind == NodeKind::Data);
    let standbys: Vec<_> = copies.filter(|(n, _)| status.writer != Some(*n)).collect();
    let points = |name: &NodeId| lags.get(name).map_or(&[][..], Vec::as_slice);
    let worst = worst(&standbys, points);
    let (drawn, listed): (Vec<_>, Vec<_>) = standbys.iter().partition(|(n, _)| worst.contains(n));
    html! {
        nav.periods aria-label="Period" {
            @for each in Period::ALL {
                @let here = (each == period).then_some("true");
                a href=(format!("/page/lag?over={}", each.word())) aria-current=[here] { (words(each)) }
            }
        }
        div.charts { @for (name, member) in drawn {
            (chart(name, member, points(&name), period, now))
        } }
        @if !listed.is_empty() {
            details #lag-others {
                summary { (listed.len()) " more standbys, with less replication lag" }
                ul { @for (name, member) in listed {
                    @let Caption { text, limit } = caption(member, points(&name));
                    li { b { (name) } " " (text) span.soft { (limit) } }
                } } }
        }
        p.soft {
            "The charts show the highest replication lag that " (status.me)
            " recorded in each interval, on a logarithmic scale. "
            "The dashed line is the limit of the standby's contract."
        }
    }
}

fn words(period: Period) -> &'static str {
    match period {
        Period::Minutes => "10 minutes",
        Period::Day => "a day",
        Period::Month => "a month",
    }
}

/// The standbys whose charts are drawn: first those that break their contract, then by highest lag.
fn worst<'a>(
    standbys: &[(NodeId, &Member)],
    points: impl Fn(&NodeId) -> &'a [Point],
) -> BTreeSet<NodeId> {
    let rank = |(name, member): &(NodeId, &Member)| {
        let broken = member.lag.is_some_and(|lag| lag.broken_ms.is_some());
        let worst = points(name).iter().map(|p| p.replay_ms).max();
        (broken, worst.max(member.lag.map(|lag| lag.replay_ms)))
    };
    let mut order: Vec<_> = standbys.iter().collect();
    order.sort_by_key(|standby| Reverse(rank(standby)));
    order.into_iter().take(CHARTS_MAX).map(|(name, _)| *name).collect()
}

/// A chart's values in words.
struct Caption {
    text: String,
    limit: String,
}

fn caption(member: &Member, points: &[Point]) -> Caption {
    let worst = points.iter().map(|p| p.replay_ms).max();
    let text = match (member.lag, worst) {
        (Some(lag), Some(worst)) => {
            let (lag, least) = (lag.replay_ms, if lag.or_more { "≥" } else { "" });
            format!("now {least}{}, highest {}", ms(lag), ms(worst.max(lag)))
        }
        (None, Some(worst)) => format!("now unknown, highest {}", ms(worst)),
        (_, None) => "no data".to_owned(),
    };
    let limit = member.contract.max_lag;
    let limit = limit.map_or(String::new(), |l| format!(", limit {}", seconds(l)));
    Caption { text, limit }
}

fn chart(name: NodeId, member: &Member, points: &[Point], period: Period, now: WallMillis) -> Html {
    let limit = member.contract.max_lag.map(|l| l.as_millis() as f64);
    let worst = points.iter().map(|p| p.replay_ms).max();
    let caption = caption(member, points);
    let lag = points.iter().map(|p| (p.at, p.replay_ms as f64)).collect::<Vec<_>>();
    let most = (worst.unwrap_or_default() as f64).max(limit.unwrap_or_default() * 1.6);
    let span = Span { length: period.length(), now, steps: CHART_POINTS_MAX };
    let scale = Scale::new(span, FLOOR_MS, most.max(100.0));
    let label = format!(
        "Replication lag of {name} over {}: {}{}",
        words(period),
        caption.text,
        caption.limit
    );
    let lines = [("curve", lag)];
    html! {
        figure.chart {
            figcaption { b { (name) } " " span.soft { (caption.text) (caption.limit) } }
            (scale.picture(&label, TIMES, limit, &lines, words(period)))
        }
    }
}

/// The gateway's throughput, and the duration of its writing transactions.
pub(super) fn trend(ticks: &[Tick], now: WallMillis) -> Html {
    let span = Span { length: TREND_EVERY * TREND_POINTS_MAX as u32, now, steps: TREND_POINTS_MAX };
    let rate: Line = ticks.iter().map(|t| (t.at, t.rate)).collect();
    let times = |of: fn(&Tick) -> Option<u64>| -> Line {
        ticks.iter().filter_map(|t| Some((t.at, of(t)? as f64 / 1000.0))).collect()
    };
    let (p50, p99) = (times(|t| t.p50_us), times(|t| t.p99_us));
    let top = |line: &Line| line.iter().map(|(_, v)| *v).fold(0.0, f64::max);
    let rates = Scale::new(span, 1.0, top(&rate).max(100.0));
    let rate_text = rate
        .last()
        .map_or(String::new(), |(_, r)| format!("now {r:.0}, highest {:.0}", top(&rate)));
    let durations = Scale::new(span, 0.1, top(&p99).max(100.0));
    let duration_text = ticks.last().and_then(|t| Some((t.p50_us?, t.p99_us?))).map_or_else(
        || "none now".to_owned(),
        |(p50, p99)| format!("50 % within {}, 99 % within {}", us(p50), us(p99)),
    );
    html! {
        div.charts {
            figure.chart {
                figcaption { b { "Transactions per second" } " " span.soft { (rate_text) } }
                @let label = format!("Transactions per second: {rate_text}");
                (rates.picture(&label, RATES, None, &[("curve", rate)], HALF_HOUR))
            }
            figure.chart {
                figcaption { b { "Write transactions" } " " span.soft { (duration_text) } }
                @let label = format!("Duration of write transactions: {duration_text}");
                @let lines = [("curve", p50), ("upper", p99)];
                (durations.picture(&label, TIMES, None, &lines, HALF_HOUR))
            }
        }
    }
}

const HALF_HOUR: &str = "30 minutes";

/// Values over time.
type Line = Vec<(WallMillis, f64)>;

/// Labels of a scale by their values, in ascending order.
type Labels = &'static [(f64, &'static str)];

/// For values in milliseconds.
const TIMES: Labels = &[
    (0.1, "0.1 ms"),
    (1.0, "1 ms"),
    (10.0, "10 ms"),
    (100.0, "0.1 s"),
    (1000.0, "1 s"),
    (10_000.0, "10 s"),
    (60_000.0, "1 min"),
    (600_000.0, "10 min"),
    (3_600_000.0, "1 h"),
    (36_000_000.0, "10 h"),
    (360_000_000.0, "100 h"),
];

/// For values per second.
const RATES: Labels = &[
    (1.0, "1"),
    (10.0, "10"),
    (100.0, "100"),
    (1000.0, "1 000"),
    (10_000.0, "10 000"),
    (100_000.0, "100 000"),
];

/// The horizontal axis of a chart.
#[derive(Debug, Clone, Copy)]
struct Span {
    length: Duration,
    now: WallMillis,
    /// Number of points of a line without gaps.
    steps: usize,
}

/// Converts times and values to positions in the chart. The vertical axis is logarithmic.
struct Scale {
    /// Start of the horizontal axis, in milliseconds of the wall clock.
    from: f64,
    /// Length of the horizontal axis, in milliseconds.
    length: f64,
    /// Decimal logarithms of the lowest and the highest value.
    bottom: f64,
    top: f64,
    /// Points further apart than this, in milliseconds, are not connected: data is missing there.
    gap: f64,
}

impl Scale {
    fn new(span: Span, least: f64, most: f64) -> Self {
        let length = span.length.as_millis() as f64;
        let gap = (length / span.steps as f64 * 4.0).max(20_000.0);
        let (bottom, top) = (least.log10(), most.log10());
        Self { from: span.now as f64 - length, length, bottom, top, gap }
    }

    fn x(&self, at: WallMillis) -> f64 {
        let part = (at as f64 - self.from) / self.length;
        LEFT + part.clamp(0.0, 1.0) * (WIDTH - LEFT)
    }

    fn y(&self, value: f64) -> f64 {
        let part = (value.max(1e-9).log10() - self.bottom) / (self.top - self.bottom);
        TOP + (1.0 - part.clamp(0.0, 1.0)) * (HEIGHT - FOOT - TOP)
    }

    /// The labels within the scale, without those that would overlap.
    fn labels(&self, all: Labels) -> Vec<(f64, &'static str)> {
        let mut labels = Vec::new();
        let mut below = HEIGHT * 2.0;
        let inside = |v: f64| (self.bottom..=self.top).contains(&v.log10());
        for (value, label) in all.iter().copied().filter(|(v, _)| inside(*v)) {
            if below - self.y(value) >= 15.0 {
                below = self.y(value);
                labels.push((value, label));
            }
        }
        labels
    }

    fn path(&self, points: &[(WallMillis, f64)]) -> String {
        let mut path = String::new();
        let mut before: Option<WallMillis> = None;
        for (at, value) in points {
            let near = before.is_some_and(|b| at.saturating_sub(b) as f64 <= self.gap);
            path.push(if near { 'L' } else { 'M' });
            path += &format!("{} {}", px(self.x(*at)), px(self.y(*value)));
            before = Some(*at);
        }
        path
    }

    fn picture(
        &self,
        label: &str,
        labels: Labels,
        limit: Option<f64>,
        lines: &[(&str, Line)],
        ago: &str,
    ) -> Html {
        let across = |class: &str, value: f64| {
            let y = px(self.y(value));
            html! { line class=(class) x1=(px(LEFT)) x2=(px(WIDTH)) y1=(y) y2=(y) {} }
        };
        html! {
            svg viewBox=(format!("0 0 {WIDTH} {HEIGHT}")) role="img" aria-label=(label) {
                @for (value, label) in self.labels(labels) {
                    (across("grid", value))
                    text x=(px(LEFT - 4.0)) y=(px(self.y(value) + 3.5)) text-anchor="end" {
                        (label)
                    }
                }
                @if let Some(limit) = limit { (across("limit", limit)) }
                @for (class, line) in lines { path class=(class) d=(self.path(line)) {} }
                text x=(px(LEFT)) y=(px(HEIGHT - 3.0)) { "−" (ago) }
                text x=(px(WIDTH)) y=(px(HEIGHT - 3.0)) text-anchor="end" { "now" }
            }
        }
    }
}

/// A position for SVG, rounded to a tenth of a unit, which is less than a pixel.
fn px(value: f64) -> String {
    let text = format!("{value:.1}");
    text.strip_suffix(".0").map_or(text.clone(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: WallMillis = 1_800_000_000_000;

    fn scale(most: f64) -> Scale {
        let length = Period::Minutes.length();
        Scale::new(Span { length, now: NOW, steps: CHART_POINTS_MAX }, FLOOR_MS, most)
    }

    #[test]
    fn a_line_has_gaps_where_data_is_missing() {
        let path = scale(100.0).path(&[(NOW - 10_000, 1.0), (NOW - 5_000, 5.0), (NOW, 1.0)]);
        assert_eq!(path.matches('M').count(), 1);
        let path = scale(100.0).path(&[(NOW - 100_000, 1.0), (NOW, 1.0)]);
        assert_eq!(path.matches('M').count(), 2);
    }

    #[test]
    fn the_lowest_and_the_highest_value_are_within_the_chart() {
        let scale = scale(90_000.0);
        assert!(scale.y(90_000.0) >= TOP - 0.01);
        assert!(scale.y(10_000.0) > scale.y(90_000.0));
        assert!(scale.y(0.0) <= HEIGHT - FOOT + 0.01);
        let labels = scale.labels(TIMES);
        assert!(labels.len() >= 3 && labels.len() <= 6, "{labels:?}");
        assert_eq!(labels[0].1, "1 ms");
    }
}
