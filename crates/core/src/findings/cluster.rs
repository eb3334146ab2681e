//! Findings about the writer, the voters and the nodes as members.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Scene, of_rule, recent, roughly};
use crate::alert::Rule;
use crate::authority::Phase;
use crate::because::list;
use crate::coordinator::ClusterView;
use crate::drain::{DrainStage, NODE_DRAINED};
use crate::finding::{Finding, Severity};
use crate::limits::{UNCOORDINATED_AFTER, WORD_FRESH};
use crate::status::NodeStatus;
use crate::{NodeId, observed, validation};

const AREA: &str = "cluster";

pub(super) fn find(scene: &Scene<'_>, all: &mut Vec<Finding>) {
    let view = scene.view;
    breaches(scene, all);
    all.extend(view.state.drained.iter().map(|node| drained(view, *node)));
    let is_led = scene.knowledge.leader.is_some();
    let coordinated = coordinated_peer(view);
    if view.state.lead.leads() && (is_led || !another_node_writes(view)) {
        all.extend(why_nobody_writes(scene).map(|why| writer_down(view.me, &why)));
    }
    let behind = coordinated.map(|peer| uncoordinated(scene, peer)).unwrap_or_default();
    let is_behind = behind.iter().any(|finding| finding.subject == view.me.as_str());
    all.extend(behind);
    if !is_led && !is_behind {
        let heard = view.voters.iter().filter(|voter| recent(view, **voter).is_some()).count();
        all.push(match 2 * heard > view.voters.len() {
            true => {
                Finding::new(AREA, "no-coordinator", format!("{} knows no coordinator", view.me))
                    .remedy("Wait a few seconds for the voters to elect one")
            }
            false => no_majority(view),
        });
    }
    for node in view.state.nodes.keys() {
        let down = silence(view, *node).map(|why| of_rule(AREA, Rule::NodeDown, why).about(node));
        all.extend(down);
    }
    let voters = view.voters.len();
    if voters > 0 && voters.is_multiple_of(2) {
        let sentence = format!("{voters} voters are no safer than {}", voters - 1);
        let remedy = "Add a data node or a witness (`quorate join --witness`)";
        all.push(of_rule(AREA, Rule::EvenVoters, sentence).remedy(remedy));
    }
    if view.state.paused {
        let sentence = "automation is paused: no node takes over from a failed writer";
        all.push(of_rule(AREA, Rule::AutomationPaused, sentence).remedy("Run `quorate resume`"));
    }
    let versions = scene.statuses().map(|(_, status)| status.version.as_str());
    let versions: BTreeSet<&str> = versions.filter(|version| !version.is_empty()).collect();
    if versions.len() > 1 {
        let sentence = format!("nodes run versions {}", list(&versions));
        all.push(of_rule(AREA, Rule::VersionSkew, sentence));
    }
    for (name, failure) in validation::failed(view.state) {
        let sentence = format!("validation query {name} failed: {failure}");
        let remedy = format!("Fix the cause, then run `quorate validate {name}`");
        all.push(
            of_rule(AREA, Rule::ValidationFailed, sentence).about(name).critical().remedy(remedy),
        );
    }
    let note = |id, sentence| Finding::new(AREA, id, sentence).severity(Severity::Info);
    if let Some(running) = &view.state.drill {
        let (drill, id, by) = (running.drill, running.id, running.conductor);
        all.push(note("drill", format!("the drill {drill} is running (number {id}, run by {by})")));
    }
    if let Some(plan) = &view.state.authority.switchover {
        let to = plan.target.map_or("the best standby".to_owned(), |node| node.to_string());
        let to = if plan.to_follower { "the cluster that follows" } else { &to };
        all.push(note("switchover", format!("a switchover to {to} is under way")));
    }
}

fn drained(view: &ClusterView<'_>, node: NodeId) -> Finding {
    let sentence = match recent(view, node).is_none_or(|it| it.drain.stage == DrainStage::Drained) {
        true => format!("{node} is drained, and serves no clients"),
        false => format!("{node} is being drained"),
    };
    let remedy = format!("Run `quorate undrain {node}` after the work on its host");
    Finding::new(AREA, NODE_DRAINED, sentence).about(node).remedy(remedy)
}

/// A node that is heard and knows a coordinator. It proves that the voters have a majority.
pub fn coordinated_peer(view: &ClusterView<'_>) -> Option<NodeId> {
    let knows = |node: &NodeId| recent(view, *node).is_some_and(NodeStatus::knows_coordinator);
    view.state.nodes.keys().copied().find(knows)
}

/// The nodes that have had no coordinator for some time, although `peer` has one.
fn uncoordinated(scene: &Scene<'_>, peer: NodeId) -> Vec<Finding> {
    let behind = scene.statuses().filter(|(_, status)| {
        let time = status.symptoms.no_coordinator_ms.map(Duration::from_millis);
        time.is_some_and(|time| time >= UNCOORDINATED_AFTER)
    });
    let finding = |(node, status): (NodeId, &NodeStatus)| {
        let sentence =
            format!("{node} learns no changes of the cluster, although {peer} has a coordinator");
        let remedy = match status.symptoms.has_bad_disk() {
            true => format!("The cause is the disk of {node}"),
            false => format!("Check the disk of {node}, and its link to the coordinator"),
        };
        Finding::new(AREA, "consensus-behind", sentence).about(node).remedy(remedy)
    };
    behind.map(finding).collect()
}

/// Whether a node that is heard serves clients with a lease, even if this node's state lacks that.
fn another_node_writes(view: &ClusterView<'_>) -> bool {
    let others = view.state.nodes.keys().filter(|node| **node != view.me);
    let mut writers = others
        .filter(|node| observed::is_heard(view, **node))
        .filter_map(|node| view.status(*node)?.writer.as_ref());
    writers.any(|it| it.serving && it.leased && it.term >= view.state.authority.term)
}

/// One finding for each node and each safety rule that it has seen broken.
fn breaches(scene: &Scene<'_>, all: &mut Vec<Finding>) {
    let own = scene.knowledge.breaches.iter().map(|breach| {
        (scene.view.me, breach.invariant, format!(" {} times: {}", breach.times, breach.seen))
    });
    let reported = scene.statuses().flat_map(|(node, status)| {
        status.vitals.breaches.iter().map(move |invariant| (node, *invariant, String::new()))
    });
    for (node, invariant, evidence) in own.chain(reported) {
        let rule = invariant.sentence();
        let sentence = format!("SAFETY RULE VIOLATED ({rule}), seen by {node}{evidence}");
        let remedy = "Save all log files, and follow `quorate alerts runbook two-writers`";
        let subject = format!("{node}/{}", invariant.as_str());
        all.push(
            of_rule(AREA, Rule::TwoWriters, sentence).about(subject).critical().remedy(remedy),
        );
    }
}

pub(super) fn writer_down(me: NodeId, why: &str) -> Finding {
    of_rule(AREA, Rule::WriterDown, format!("{me} knows no serving writer: {why}")).critical()
}

/// `None` while this node gets heartbeats from a writer that serves clients.
fn why_nobody_writes(scene: &Scene<'_>) -> Option<String> {
    let (view, is_led) = (scene.view, scene.knowledge.leader.is_some());
    let authority = &view.state.authority;
    let Some(writer) = observed::writer(view, is_led) else {
        return Some(
            match (is_led || authority.phase == Phase::Electing, coordinated_peer(view)) {
                (true, _) => scene.knowledge.because.sentence.clone(),
                (false, Some(_)) => format!("{} has no contact with the coordinator", view.me),
                (false, None) => format!("{} cannot reach a majority of the voters", view.me),
            },
        );
    };
    if let Some(why) = silence(view, writer) {
        return Some(why);
    }
    let status = observed::word(view, writer);
    let serves =
        status.iter().flat_map(|s| &s.writer).any(|w| w.serving && w.term == authority.term);
    let why = status.map(|status| status.because.sentence).filter(|why| !why.is_empty());
    let why = why.unwrap_or_else(|| format!("{} has no report of {writer} yet", view.me));
    match (authority.phase, serves) {
        (Phase::Serving, true) => None,
        (Phase::Serving, false) => Some(format!("{writer} does not serve. Cause: {why}")),
        _ => Some(format!(
            "{writer} won the election for term {}, but does not serve yet. Cause: {why}",
            authority.term
        )),
    }
}

/// Why a node is not heard. `None` if it is.
fn silence(view: &ClusterView<'_>, node: NodeId) -> Option<String> {
    if observed::is_heard(view, node) {
        return None;
    }
    let hears = |other: &NodeId| {
        let hearing = view.status(*other).and_then(|status| status.hears.get(&node));
        let silence = hearing.filter(|it| !it.gone).and_then(|it| it.silent_ms);
        *other != view.me
            && observed::is_heard(view, *other)
            && silence.is_some_and(|ms| Duration::from_millis(ms) < WORD_FRESH)
    };
    // A node that was lost a moment ago is still heard by others, as far as their reports show.
    let is_long = recent(view, node).is_none() && view.peers.get(&node).is_some_and(|p| !p.gone);
    if let Some(other) = view.state.nodes.keys().copied().find(hears).filter(|_| is_long) {
        let me = view.me;
        return Some(format!(
            "{node} runs, but its heartbeats reach only {other} and not {me}: check that link"
        ));
    }
    Some(match view.peers.get(&node).map(|peer| (peer.gone, peer.heard)) {
        Some((true, _)) => format!("{node} is gone: its host answers, but Quorate is not running"),
        Some((false, Some(at))) => {
            format!("{node} has sent no heartbeat for {}", roughly(view.now.since(at)))
        }
        Some((false, None)) | None => format!("{node} has not sent a heartbeat yet"),
    })
}

/// The finding of a node that knows no leader of consensus. That node raises the alert itself, while
/// all other alerts come from the leader.
pub fn no_majority(view: &ClusterView<'_>) -> Finding {
    let me = view.me;
    let is_silent = |voter: &&NodeId| **voter != me && recent(view, **voter).is_none();
    let silent: Vec<&NodeId> = view.voters.iter().filter(is_silent).collect();
    let sentence = match silent.is_empty() {
        true => format!("{me} receives heartbeats from all voters, but they have no coordinator"),
        false => format!(
            "{me} cannot reach {}. No client can write and Quorate sends no other alert, unless the \
             unreachable voters choose a coordinator",
            list(silent)
        ),
    };
    of_rule(AREA, Rule::NoMajority, sentence).critical()
}
