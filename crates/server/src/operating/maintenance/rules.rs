//! When a node may begin its turn, and when it is back. Pure.

use quorate_api::status::{ClusterStatus, is_heard, writes};
use quorate_core::drill::Drill;
use quorate_core::finding::Severity;
use quorate_core::state::{NodeKind, State, WallMillis};
use quorate_core::status::Doing;
use quorate_core::{NodeId, calendar};

/// Why the node that made this status must not begin a turn now.
pub(super) fn obstacle(status: &ClusterStatus, state: &State) -> Option<String> {
    let busy = [
        (state.paused, "automation is paused"),
        (state.drill.is_some(), "a drill runs"),
        (state.upgrade.is_some(), "a major upgrade is under way"),
        (state.authority.switchover.is_some(), "a switchover is under way"),
        (state.authority.rules.len() > 1, "the commit rule is changing"),
        (!state.leaving.is_empty(), "a node is being removed"),
    ];
    if let Some((_, why)) = busy.into_iter().find(|(applies, _)| *applies) {
        return Some(why.to_owned());
    }
    if let Some(node) = state.drained.first() {
        return Some(format!("{node} is drained"));
    }
    if let Some(node) = status.nodes.keys().find(|node| !is_healthy(status, **node)) {
        return Some(format!("{node} is not healthy"));
    }
    if let Some(it) = status.candidates.iter().find(|it| it.awaits_cohort() || it.unfit) {
        return Some(format!("{} could not take over", it.node));
    }
    if let Some(finding) = status.findings.iter().find(|it| it.severity == Severity::Critical) {
        return Some(format!("the finding {} is critical", finding.id));
    }
    for (node, member) in &status.nodes {
        let Some(report) = &member.status else { continue };
        if *node == status.me && report.copying.is_some() {
            return Some(format!("{node} takes a backup"));
        }
        if *node != status.me && status.writer == Some(status.me) && report.vitals.maintenance_due {
            return Some(format!("the writer goes after {node}"));
        }
    }
    None
}

/// Whether a node runs and serves, or streams within its contract.
pub(super) fn is_healthy(status: &ClusterStatus, node: NodeId) -> bool {
    let Some(member) = status.nodes.get(&node).filter(|member| is_heard(member)) else {
        return false;
    };
    let Some(report) = &member.status else { return false };
    if member.node.kind == NodeKind::Witness || writes(status) == Some(node) {
        return true;
    }
    let writer =
        writes(status).and_then(|it| status.nodes.get(&it)?.status.as_ref()?.writer.as_ref());
    let has_source = report.upstream.is_some()
        || status.led_by_other().is_some()
        || writer.is_some_and(|writer| writer.standbys.contains_key(&node));
    let is_late = member.lag.as_ref().is_some_and(|lag| lag.broken_ms.is_some());
    report.doing == Doing::Following && !report.drain.restarts && has_source && !is_late
}

/// Whether the window should hold a switchover drill, because this month has had none.
pub(super) fn is_drill_due(state: &State, now: WallMillis) -> bool {
    let month = |at| calendar::format(at, "%Y-%m");
    let mut drills = state.drills.iter().filter(|record| record.drill == Drill::Switchover);
    state.document().maintenance.switchover_drill && drills.all(|it| month(it.at) != month(now))
}
