//! The gateway's performance targets, and whether it reaches them.

use super::results::{Results, Sample};
use super::rig::Via;
use crate::table::markdown;

const MIB: f64 = 1024.0 * 1024.0;
const PGBOUNCER: &str = "PgBouncer";
const QUORATE: &str = "Quorate";
const SPLIT_OFF: &str = "Quorate, split off";
const SPLIT_ON: &str = "Quorate, split on";

/// The limit of a figure.
#[derive(Debug, Clone, Copy)]
enum Bound {
    AtMost(f64),
    AtLeast(f64),
}

/// A target: name, limit, and the figure if it was measured.
struct Target {
    what: String,
    bound: Bound,
    unit: &'static str,
    figure: Option<f64>,
    /// The reason not to trust the figure.
    but: Option<String>,
}

/// A line for each target.
pub(crate) fn verdicts(results: &Results) -> String {
    let mut targets = proxy_cpu(results);
    targets.extend(throughput(results));
    targets.extend(lived_in(results));
    targets.push(ratio(
        results,
        "extended-16",
        "whole-machine CPU ÷ PgBouncer's",
        Bound::AtMost(0.85),
        |s| Some(results.machine(s)),
    ));
    targets.extend(latency(results));
    targets.extend(connecting(results));
    targets.extend(memory(results));
    targets.extend(splitting(results));
    let rows: Vec<_> = targets.iter().filter(|t| t.figure.is_some()).map(Target::row).collect();
    let missing: Vec<_> =
        targets.iter().filter(|t| t.figure.is_none()).map(|t| t.what.as_str()).collect();
    let mut text = markdown(&["target", "to reach", "figure", "verdict"], &rows);
    if !missing.is_empty() {
        text += &format!("\nNot measured: {}.\n", missing.join("; "));
    }
    text
}

impl Target {
    fn row(&self) -> Vec<String> {
        let unit = self.unit;
        let (bound, met) = match (self.bound, self.figure) {
            (Bound::AtMost(most), figure) => (format!("≤ {most}{unit}"), figure <= Some(most)),
            (Bound::AtLeast(least), figure) => (format!("≥ {least}{unit}"), figure >= Some(least)),
        };
        let verdict = match (&self.but, met) {
            (Some(but), _) => format!("not met: {but}"),
            (None, true) => "met".to_owned(),
            (None, false) => "not met".to_owned(),
        };
        let figure = self.figure.map(|figure| format!("{figure:.2}{unit}"));
        vec![self.what.clone(), bound, figure.unwrap_or_default(), verdict]
    }
}

fn proxy_cpu(results: &Results) -> Vec<Target> {
    let cases = [
        ("simple-16", 0.8),
        ("extended-16", 0.8),
        ("prepared-16", 0.8),
        ("simple-64", 0.8),
        ("extended-64", 0.8),
        ("prepared-64", 0.8),
        ("tpcb-simple-16", 1.0),
        ("tpcb-prepared-16", 1.0),
        ("tpcb-simple-64", 1.0),
        ("tpcb-prepared-64", 1.0),
    ];
    let target = |(case, most)| {
        ratio(results, case, "proxy CPU ÷ PgBouncer's", Bound::AtMost(most), |s| results.proxy(s))
    };
    cases.map(target).into()
}

fn throughput(results: &Results) -> Vec<Target> {
    let cases =
        ["simple-16", "extended-16", "prepared-16", "simple-64", "extended-64", "prepared-64"];
    let target = |case| {
        ratio(results, case, "throughput ÷ PgBouncer's", Bound::AtLeast(1.1), |s| {
            Some(s.outcome.tps)
        })
    };
    cases.map(target).into()
}

fn lived_in(results: &Results) -> [Target; 4] {
    ["postgis-16", "set-config-16", "set-config-bound-16", "set-config-function-16"].map(|case| {
        ratio(results, case, "throughput ÷ PgBouncer's", Bound::AtLeast(0.9), |s| {
            Some(s.outcome.tps)
        })
    })
}

/// A figure through Quorate, divided by the same through PgBouncer.
fn ratio(
    results: &Results,
    case: &str,
    what: &str,
    bound: Bound,
    figure: impl Fn(&Sample) -> Option<f64>,
) -> Target {
    between(results, case, what, bound, [QUORATE, PGBOUNCER], figure)
}

fn between(
    results: &Results,
    case: &str,
    what: &str,
    bound: Bound,
    [ours, theirs]: [&str; 2],
    figure: impl Fn(&Sample) -> Option<f64>,
) -> Target {
    let median = |label| results.median(case, label, &figure);
    let value = median(ours).zip(median(theirs)).map(|(ours, theirs)| ours / theirs);
    Target {
        what: format!("{case}: {what}"),
        bound,
        unit: "",
        figure: value.filter(|value| value.is_finite()),
        but: errors(results, case, ours).or_else(|| errors(results, case, theirs)),
    }
}

/// A run with errors proves nothing.
fn errors(results: &Results, case: &str, label: &str) -> Option<String> {
    let count = results.of(case, label).filter(|sample| sample.has_errors()).count();
    (count > 0).then(|| format!("{label}: {count} runs with errors"))
}

/// The latency that a proxy adds for one client. It must not exceed PgBouncer's.
fn latency(results: &Results) -> Vec<Target> {
    let added = |case: &str, label: &str| {
        let of = |label| results.median(case, label, |s| Some(s.outcome.latency));
        of(label).zip(of("direct")).map(|(proxy, direct)| proxy - direct)
    };
    ["simple-1", "extended-1", "prepared-1"]
        .map(|case| Target {
            what: format!("{case}: latency added for one client"),
            bound: Bound::AtMost(added(case, PGBOUNCER).unwrap_or(f64::NAN).round()),
            unit: " µs",
            figure: added(case, QUORATE).map(f64::round),
            but: errors(results, case, QUORATE),
        })
        .into()
}

fn connecting(results: &Results) -> [Target; 3] {
    let case = "connect-16";
    let cpu = results.median(case, QUORATE, |s| results.proxy(s));
    [
        Target {
            what: format!("{case}: proxy CPU of a SCRAM login with one query"),
            bound: Bound::AtMost(0.2),
            unit: " ms",
            figure: cpu.map(|micros| micros / 1000.0),
            but: errors(results, case, QUORATE),
        },
        // 0.2 ms was wanted where PgBouncer needed 0.14 ms; other machines are slower or faster.
        ratio(results, case, "the same ÷ PgBouncer's", Bound::AtMost(1.43), |s| results.proxy(s)),
        ratio(results, case, "connects per second ÷ PgBouncer's", Bound::AtLeast(1.0), |s| {
            Some(s.outcome.tps)
        }),
    ]
}

fn memory(results: &Results) -> Vec<Target> {
    let idle = results.idle.iter().find(|idle| idle.via == Via::Quorate);
    let each = |idle: &super::results::Idle| {
        idle.after.saturating_sub(idle.before) as f64 / idle.opened.max(1) as f64 / 1024.0
    };
    let mut targets = vec![Target {
        what: "idle-clients: memory of each".to_owned(),
        bound: Bound::AtMost(4.0),
        unit: " KiB",
        figure: idle.map(each),
        but: idle
            .filter(|idle| idle.opened < idle.wanted)
            .map(|idle| format!("only {} of {} clients", idle.opened, idle.wanted)),
    }];
    for name in ["value-out", "value-in", "copy-out", "copy-in"] {
        let bulk = results.bulk.iter().find(|b| b.name == name && b.via == Via::Quorate);
        targets.push(Target {
            what: format!("{name}: memory above the start"),
            bound: Bound::AtMost(32.0),
            unit: " MiB",
            figure: bulk.and_then(|b| b.extra).map(|bytes| bytes as f64 / MIB),
            but: bulk.and_then(|b| b.trouble.clone()),
        });
    }
    targets
}

fn splitting(results: &Results) -> Vec<Target> {
    let ways = [SPLIT_ON, SPLIT_OFF];
    let reads = ["split-simple-16", "split-extended-16", "split-prepared-16"].map(|case| {
        let what = "proxy CPU ÷ without splitting";
        between(results, case, what, Bound::AtMost(1.25), ways, |s| results.proxy(s))
    });
    let mixes = ["split-mix-simple-16", "split-mix-prepared-16"].map(|case| {
        let what = "throughput ÷ without splitting";
        between(results, case, what, Bound::AtLeast(1.0), ways, |s| Some(s.outcome.tps))
    });
    reads.into_iter().chain(mixes).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_with_errors_meets_nothing() {
        let target = |figure, but: Option<&str>| Target {
            what: String::new(),
            bound: Bound::AtMost(1.0),
            unit: "",
            figure: Some(figure),
            but: but.map(str::to_owned),
        };
        assert_eq!(target(0.9, None).row()[3], "met");
        assert_eq!(target(1.1, None).row()[3], "not met");
        assert_eq!(target(0.9, Some("errors")).row()[3], "not met: errors");
    }
}
