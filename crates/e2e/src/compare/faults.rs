//! The mode with faults: judges each session of a round, and shrinks those that fail.

use std::collections::BTreeMap;
use std::time::Instant;

use anyhow::Result;

use super::judge::{judge, lost_setting, open_after_loss};
use super::plan::{Plan, SESSIONS, Script};
use super::rig::Rig;
use super::round::{self, History};
use super::transcript::Phase;
use super::violation::Failure;
use super::{Comparison, Report};

/// Plays a round, and returns one failure of each kind that occurred.
pub(super) fn compare(
    comparison: &Comparison,
    rig: &mut Rig,
    plan: &Plan,
    report: &mut Report,
) -> Result<Vec<Failure>> {
    let histories = round::play(rig, plan)?;
    for exchange in histories.iter().flat_map(|history| &history.exchanges) {
        report.count(exchange);
    }
    let mut by_kind = BTreeMap::new();
    for (script, failure) in failures(rig, plan, &histories) {
        by_kind.entry(failure.violation.kind).or_insert((script, failure));
    }
    by_kind.retain(|kind, _| comparison.reports(*kind));
    let shrunk = by_kind.into_values().map(|(script, failure)| {
        shrink(rig, plan, script, failure, Instant::now() + comparison.shrink_time)
    });
    Ok(shrunk.collect())
}

/// Repeats the fault with smaller scripts. They share a round, because the fault is what takes time.
fn shrink(
    rig: &mut Rig,
    plan: &Plan,
    script: Script,
    mut failure: Failure,
    end: Instant,
) -> Failure {
    let mut candidates = script.smaller();
    while !candidates.is_empty() && Instant::now() < end {
        // They all use one gateway.
        let scripts = candidates.drain(..candidates.len().min(SESSIONS / 2)).collect();
        let plan = Plan { scripts, ..plan.clone() };
        let Ok(histories) = round::play(rig, &plan) else { break };
        let found = failures(rig, &plan, &histories).into_iter();
        let same = found.filter(|(_, it)| it.violation.kind == failure.violation.kind);
        if let Some((script, smaller)) = same.min_by_key(|(_, it)| it.listing.len()) {
            candidates = script.smaller();
            failure = smaller;
        }
    }
    failure
}

fn failures(rig: &Rig, plan: &Plan, histories: &[History]) -> Vec<(Script, Failure)> {
    let mut all = Vec::new();
    for (script, history) in plan.scripts.iter().zip(histories) {
        let mut violations = judge(&history.exchanges, &history.ids, &history.sightings);
        violations.extend(open_after_loss(&history.exchanges).filter(|_| !rig.keeps_connections));
        violations.extend(lost_setting(&history.exchanges, script.startup.constant));
        for violation in violations {
            let listing = listing(plan, script, history);
            all.push((script.clone(), Failure { violation, listing }));
        }
    }
    all
}

fn listing(plan: &Plan, script: &Script, history: &History) -> String {
    let History { exchanges, ids, .. } = history;
    let mut lines: Vec<_> =
        exchanges.iter().map(|it| format!("  {}  ->  {it}", it.message)).collect();
    let before = exchanges.iter().take_while(|it| it.phase == Phase::Before).count();
    let place = match script.pause {
        Some(sent) => format!("after sending {sent} of the next messages"),
        None => "during the next messages".to_owned(),
    };
    lines.insert(before, format!("! {place}: {plan}"));
    let Script { route, startup, .. } = script;
    format!("through {route}, with {startup}:\n{}\n  rows at the end: {ids:?}\n", lines.join("\n"))
}
