//! Which node would become the writer next, and why not the others. This is only a forecast: an
//! election decides from the nodes' reports.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::coordinator::{ClusterView, choose};
use crate::damage::is_damaged;
use crate::fitness::{is_checked, why_unfit};
use crate::limits::REPLAY_SOON;
use crate::role::Role;
use crate::slowness::Obstacle;
use crate::state::NodeKind;
use crate::status::Doing;
use crate::{Lsn, NodeId};

const NOT_IN_COHORT: &str = "not in the cohort: the node may lack acknowledged commits";

/// A node's prospects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Candidate {
    /// The node.
    pub node: NodeId,
    /// Whether it could be promoted now.
    pub eligible: bool,
    /// Whether only its host keeps it from being eligible, which `--allow-unfit` overrules.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unfit: bool,
    /// Whether a switchover could promote it, although it is not eligible: without the writer, the
    /// lines or disks of the other voters are too slow.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_writer: bool,
    /// Why the node has this place, or why it is not eligible.
    pub because: String,
}

impl Candidate {
    /// Whether a switchover could promote the node.
    pub fn suits_switchover(&self) -> bool {
        self.eligible || self.needs_writer
    }

    /// Whether the cluster document lets the node take over, but it has yet to enter the cohort.
    pub fn awaits_cohort(&self) -> bool {
        self.because == NOT_IN_COHORT
    }
}

/// The criteria of an election, most important first. Greater is better.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    eligible: bool,
    end: Lsn,
    /// Whether it knows of no damaged page.
    intact: bool,
    priority: u8,
    /// Whether little WAL is left to replay before a promotion.
    replayed: bool,
    ready_slots: u64,
    /// Whether those slots need no restart.
    has_anchor: bool,
}

/// Every data node but the writer, best candidate first.
pub fn candidates(view: &ClusterView<'_>) -> Vec<Candidate> {
    if !view.state.lead.leads() {
        return Vec::new();
    }
    let authority = &view.state.authority;
    let document = view.state.document();
    let mut ranked: Vec<(Rank, Candidate)> = view
        .state
        .data_nodes()
        .filter(|n| Some(*n) != authority.writer)
        .map(|node| {
            let (eligible, end, because) = prospects(view, node);
            let difference = why_unfit(view, node).filter(|_| eligible);
            let unfit = difference.is_some();
            let (eligible, because) = (eligible && !unfit, difference.unwrap_or(because));
            let obstacle = Obstacle::of_writer(view, node, authority.writer).filter(|_| eligible);
            let needs_writer = obstacle.is_some();
            let eligible = eligible && !needs_writer;
            let because = obstacle.map_or(because, |obstacle| obstacle.to_string());
            let priority = document.node(node).priority;
            let replayed = view.status(node).is_some_and(|s| s.unreplayed() <= REPLAY_SOON);
            let ready_slots = view.status(node).map_or(0, |s| s.ready_slots);
            let has_anchor = view.status(node).is_some_and(|s| s.anchor_restart_ms == 0);
            let intact = !is_damaged(view, node);
            let rank = Rank { eligible, end, intact, priority, replayed, ready_slots, has_anchor };
            (rank, Candidate { node, eligible, unfit, needs_writer, because })
        })
        .collect();
    ranked.sort_by(|(a, this), (b, that)| b.cmp(a).then_with(|| this.node.cmp(&that.node)));
    let best = ranked.first().filter(|(rank, _)| rank.eligible).map(|(rank, _)| rank.end);
    let best_is_intact = ranked.first().is_some_and(|(rank, _)| rank.intact);
    let best_has_anchor = ranked.first().is_some_and(|(rank, _)| rank.has_anchor);
    let best_slots = ranked.first().map_or(0, |(rank, _)| rank.ready_slots);
    ranked
        .into_iter()
        .enumerate()
        .map(|(place, (rank, mut candidate))| {
            if rank.eligible {
                let behind = best.unwrap_or_default().bytes_since(rank.end);
                candidate.because = match (place, behind) {
                    (0, _) => "the next writer: the most advanced WAL".to_owned(),
                    (_, 0) if best_is_intact && !rank.intact => {
                        "equal WAL, but a damaged page".to_owned()
                    }
                    (_, 0) if !rank.replayed => "equal WAL, but more WAL to replay".to_owned(),
                    (_, 0) if rank.ready_slots < best_slots => {
                        "equal WAL, but fewer streams and slots would continue".to_owned()
                    }
                    (_, 0) if best_has_anchor && !rank.has_anchor => {
                        "equal WAL, but its streams and slots would need a restart".to_owned()
                    }
                    (_, 0) => {
                        "equal WAL, but a lower priority or a name that sorts later".to_owned()
                    }
                    (_, bytes) => format!("{bytes} bytes behind the next writer"),
                };
            }
            candidate
        })
        .collect()
}

/// The node that the planned switchover will most likely promote.
pub fn planned_successor(view: &ClusterView<'_>) -> Option<NodeId> {
    let plan = view.state.authority.switchover.as_ref().filter(|plan| !plan.to_follower)?;
    plan.target.or_else(|| {
        let eligible =
            candidates(view).into_iter().filter(Candidate::suits_switchover).map(|it| it.node);
        choose(view, &view.state.document(), &eligible.collect())
    })
}

/// That node, if it is intact and another candidate is not. The switchover must then wait for this
/// very node, or the damaged one could win with more WAL.
pub fn intact_successor(view: &ClusterView<'_>) -> Option<NodeId> {
    candidates(view).iter().find(|it| it.suits_switchover() && is_damaged(view, it.node))?;
    planned_successor(view).filter(|node| !is_damaged(view, *node))
}

/// The planned successor, while it runs and does not know yet whether its host suits the data.
pub fn checking_successor(view: &ClusterView<'_>) -> Option<NodeId> {
    planned_successor(view).filter(|node| prospects(view, *node).0 && !is_checked(view, *node))
}

/// Whether another node could be promoted now.
pub fn has_successor(view: &ClusterView<'_>) -> bool {
    candidates(view).iter().any(|candidate| candidate.eligible)
}

/// A node that hears few voters itself may still hear one that has a coordinator.
fn lacks_majority(view: &ClusterView<'_>) -> bool {
    let heard = || view.voters.iter().filter(|voter| view.hears(**voter));
    let is_coordinated = |voter: &NodeId| {
        *voter != view.me && view.status(*voter).is_some_and(|status| status.knows_coordinator())
    };
    2 * heard().count() <= view.voters.len() && !heard().any(is_coordinated)
}

fn prospects(view: &ClusterView<'_>, node: NodeId) -> (bool, Lsn, String) {
    let no = |why: &str| (false, Lsn(0), why.to_owned());
    let state = view.state;
    if state.nodes.get(&node).is_none_or(|n| n.kind == NodeKind::Witness) {
        return no("holds no data");
    }
    let document = state.document();
    let spec = document.node(node);
    if spec.role != Role::Ha {
        let text = format!("the node role is {}, and only `ha` nodes become the writer", spec.role);
        return (false, Lsn(0), text);
    }
    if !spec.may_write() {
        return no("the cluster document forbids promotion (promotable = false)");
    }
    if !spec.counts(document.timing) {
        return no("commits do not wait for the node (sync = false), so the node may lack commits");
    }
    if state.leaving.contains(&node) {
        return no("the node is leaving the cluster");
    }
    if !state.authority.cohort().contains(&node) {
        return no(NOT_IN_COHORT);
    }
    let Some(peer) = view.peers.get(&node) else {
        return no("the node has not sent a heartbeat yet");
    };
    let fresh = peer
        .heard
        .is_some_and(|at| view.now.since(at).as_millis() < u128::from(document.suspect_after_ms));
    if peer.gone || !fresh {
        return no("the node sends no heartbeats");
    }
    let Some(status) = &peer.status else {
        return no("the node has not sent a heartbeat yet");
    };
    if state.drained.contains(&node) {
        return no("the node is drained, so only a failover that needs it promotes it");
    }
    if status.drain.is_withdrawn() {
        return no("the node is about to stop or restart");
    }
    if status.promised.is_none() {
        return no("the node's promise file is lost");
    }
    if status.symptoms.disk_error.is_some() {
        return no("the node's disk has failed");
    }
    if let Some(obstacle) = Obstacle::of_writer(view, node, None) {
        return no(&obstacle.to_string());
    }
    if status.stalled_for().is_some() {
        return no("the node's reports are old");
    }
    let Some(server) = &status.server else {
        return no("the node's PostgreSQL is down");
    };
    if lacks_majority(view) {
        return no("an election needs a majority of the voters, and too few of them are heard");
    }
    match status.doing {
        Doing::Following | Doing::Frozen | Doing::Freezing | Doing::Detached => {
            (true, server.flushed, String::new())
        }
        Doing::Starting
        | Doing::Witness
        | Doing::Recovering
        | Doing::Promoting
        | Doing::Opening
        | Doing::Writing
        | Doing::Cloning
        | Doing::Rewinding
        | Doing::Fenced
        | Doing::Broken => no(&status.because.sentence),
    }
}
