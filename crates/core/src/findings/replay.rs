//! Findings about the standbys' backlog of replay.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Scene, roughly};
use crate::NodeId;
use crate::finding::{Finding, Severity};
use crate::forecast::{Forecast, forecast};
use crate::human_readable::{bytes, seconds};
use crate::replay::{BUDGET_MS, Exemption};
use crate::status::NodeStatus;

const AREA: &str = "cluster";

pub(super) fn find(scene: &Scene<'_>, all: &mut Vec<Finding>) {
    all.extend(paused_members(scene).into_iter().map(paused));
    let Some((_, writer)) = scene.writer else { return };
    all.extend(slow_failover(scene));
    if writer.replay.pace.is_on() {
        let sentence =
            "Quorate slows the sessions that write most, so that standbys can replay the WAL";
        all.push(Finding::new(AREA, "writes-paced", sentence).severity(Severity::Info));
    }
    if scene.document.replay_budget().is_some() {
        let backlogs = writer.replay.backlogs.iter();
        all.extend(backlogs.filter_map(|(node, it)| Some(exempt(*node, it.exemption?))));
    }
}

/// The members of the cohort whose replay is paused. They still confirm commits, but a standby begins
/// to stream a new writer's timeline only after it has replayed the old one.
pub(super) fn paused_members(scene: &Scene<'_>) -> BTreeSet<NodeId> {
    let cohort = scene.view.state.authority.cohort();
    let is_paused =
        |status: &NodeStatus| status.server.as_ref().is_some_and(|it| it.replay.is_paused());
    let paused =
        scene.statuses().filter(|(node, status)| cohort.contains(node) && is_paused(status));
    paused.map(|(node, _)| node).collect()
}

fn paused(node: NodeId) -> Finding {
    let sentence = format!(
        "replay is paused on {node}, so it cannot confirm the commits of a new writer, which may \
         have to wait for it"
    );
    let remedy = "See `quorate alerts runbook replay-paused`";
    Finding::new(AREA, "replay-paused", sentence).about(node).remedy(remedy)
}

fn slow_failover(scene: &Scene<'_>) -> Option<Finding> {
    let Forecast { pause, slowest: (node, backlog), slowness } = forecast(scene.view)?;
    let hold = Duration::from_millis(scene.document.gateway.hold_ms);
    if pause > hold && slowness.failover() > Duration::from_millis(backlog.ms.max(BUDGET_MS)) {
        let sentence = format!(
            "a failover would pause writes for about {}, because round trips take up to {} and \
             flushes up to {}. Clients would get errors after {}",
            roughly(pause),
            seconds(slowness.round_trip),
            seconds(slowness.flush),
            seconds(hold)
        );
        let remedy = "Check the disks and the network, or raise `gateway.hold_ms`";
        return Some(Finding::new(AREA, "slow-failover", sentence).remedy(remedy));
    }
    // With a very short `hold_ms`, replay is not the cause.
    if pause <= hold || backlog.ms <= BUDGET_MS {
        return None;
    }
    let sentence = format!(
        "a failover would pause writes for about {}, because {node} has {} of WAL to replay. \
         Clients would get errors after {}",
        roughly(pause),
        bytes(backlog.bytes),
        seconds(hold)
    );
    let remedy = match (scene.document.replay_budget(), backlog.exemption) {
        (None, _) => format!("Run `quorate config set replay_budget_ms {BUDGET_MS}`"),
        (Some(_), Some(_)) => format!("See the other finding about {node}'s replay"),
        (Some(budget), None) if budget >= hold => "Lower `replay_budget_ms`".to_owned(),
        (Some(_), None) => "Quorate cannot slow vacuum or one long transaction, such as CREATE \
                            INDEX. Wait, or split such work"
            .to_owned(),
    };
    Some(Finding::new(AREA, "slow-failover", sentence).remedy(remedy))
}

fn exempt(node: NodeId, exemption: Exemption) -> Finding {
    let (why, severity, remedy) = match exemption {
        Exemption::Stuck => (
            "its replay stands still",
            Severity::Warning,
            "Resume its replay, end the query that blocks it, or check its network",
        ),
        Exemption::Slow => (
            "it replays far more slowly than another standby",
            Severity::Warning,
            "Check its disk, network and processors, or set `promotable = false` for it",
        ),
        Exemption::CatchingUp => ("it is still catching up", Severity::Info, ""),
    };
    let sentence = format!("`replay_budget_ms` does not hold for {node}, because {why}");
    Finding::new(AREA, "replay-unbounded", sentence).about(node).severity(severity).remedy(remedy)
}
