//! Findings about the writer, the voters and the nodes as members.

use std::collections::BTreeSet;

use super::{Scene, of_rule, recent, roughly};
use crate::alert::Rule;
use crate::authority::Phase;
use crate::because::list;
use crate::coordinator::ClusterView;
use crate::finding::{Finding, Severity};
use crate::{NodeId, observed, validation};

const AREA: &str = "cluster";

pub(super) fn find(scene: &Scene<'_>, all: &mut Vec<Finding>) {
    let view = scene.view;
    breaches(scene, all);
    if view.state.lead.leads() {
        all.extend(why_nobody_writes(scene).map(|why| writer_down(view.me, &why)));
    }
    if scene.knowledge.leader.is_none() {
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
        return Some(match is_led || authority.phase == Phase::Electing {
            true => scene.knowledge.because.sentence.clone(),
            false => format!("{} cannot reach a majority of the voters", view.me),
        });
    };
    if let Some(why) = silence(view, writer) {
        return Some(why);
    }
    let status = observed::word(view, writer);
    let serves =
        status.iter().flat_map(|s| &s.writer).any(|w| w.serving && w.term == authority.term);
    let why = status.map(|status| status.because.sentence).unwrap_or_default();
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
