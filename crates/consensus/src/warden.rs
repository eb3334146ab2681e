//! Watches leadership: which node leads now, and whether this node should.
//!
//! The Raft library reports the last leader, even if it is gone. [`believed`] also requires that it
//! was heard lately. [`stance`] decides how a reluctant node behaves. The loop gathers the facts
//! for both.

use std::sync::{Arc, Weak};
use std::time::Duration;

use openraft::{ChangeMembers, LogIdOptionExt, RaftMetrics, ServerState};
use quorate_core::NodeId;
use tokio::time::{Instant, sleep};

use crate::campaign::Campaigns;
use crate::limits;
use crate::log::Node;
use crate::machine::Machine;
use crate::raft::{Member, Name};

pub(crate) type Metrics = RaftMetrics<Name, Member>;

/// The leader, if one is known to have been there lately.
fn believed<M: Machine>(node: &Node<M>, metrics: &Metrics) -> Option<NodeId> {
    let leader = metrics.current_leader?.0;
    let age = match leader == node.me {
        true => node.quorum_age()?,
        false => node.contacts.heard().filter(|(from, _)| *from == leader)?.1.elapsed(),
    };
    (age <= node.timing.election_max + node.peers.lateness()).then_some(leader)
}

/// The input of [`stance`].
#[derive(Debug, Clone, Copy)]
struct View {
    /// Whether this node should rather not lead.
    reluctant: bool,
    /// How many voters there are.
    voters: usize,
    /// Whether this node leads.
    leads: bool,
    /// Whether another voter has everything that this leader has.
    successor: bool,
    /// How long no leader has been known.
    leaderless: Duration,
    /// The state of handing over, and how long that has lasted.
    handover: Handover,
    since: Duration,
}

/// How a reluctant leader hands over: it sends no heartbeats, so that another voter campaigns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Handover {
    /// Not handing over.
    No,
    /// Sending no heartbeats.
    Silent,
    /// Leading on for a while, since nobody took over.
    Resting,
}

/// How this node behaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Stance {
    elect: bool,
    heartbeat: bool,
    handover: Handover,
}

fn stance(view: View) -> Stance {
    let willing = Stance { elect: true, heartbeat: true, handover: Handover::No };
    if !view.reluctant || view.voters <= 1 {
        return willing;
    }
    if !view.leads {
        // Better a reluctant leader than none.
        return Stance { elect: view.leaderless >= limits::RELUCTANCE_MAX, ..willing };
    }
    let handover = match view.handover {
        Handover::No if view.successor => Handover::Silent,
        Handover::Silent if view.since >= limits::HANDOVER_WITHIN => Handover::Resting,
        Handover::Resting if view.since >= limits::HANDOVER_PAUSE => Handover::No,
        unchanged => unchanged,
    };
    Stance { elect: false, heartbeat: handover != Handover::Silent, handover }
}

/// The loop. Ends with the node.
pub(crate) async fn run<M: Machine>(node: Weak<Node<M>>) {
    let mut led = Instant::now();
    let mut campaigns = Campaigns::default();
    let mut handover = (Handover::No, Instant::now());
    let mut metrics = match node.upgrade() {
        Some(node) => node.raft.metrics(),
        None => return,
    };
    loop {
        let Some(node) = node.upgrade().filter(|node| !node.closed()) else { return };
        let now = Instant::now();
        let seen = metrics.borrow_and_update().clone();
        if let Err(fault) = &seen.running_state {
            tracing::error!(error = %fault, "consensus has stopped on this node");
            node.leader.send_replace(None);
            return;
        }
        node.note_voters();
        let leader = believed(&node, &seen);
        node.leader.send_if_modified(|known| std::mem::replace(known, leader) != leader);
        if leader.is_some() {
            led = now;
        }
        let view = View {
            reluctant: node.is_reluctant(),
            voters: seen.membership_config.voter_ids().count(),
            leads: seen.state == ServerState::Leader,
            successor: has_successor(&seen, node.me),
            leaderless: now - led,
            handover: handover.0,
            since: now - handover.1,
        };
        let stance = stance(view);
        let is_voter = seen.membership_config.voter_ids().any(|voter| voter.0 == node.me);
        let mut pause = node.timing.lease();
        if stance.elect && is_voter && view.voters > 1 && !view.leads {
            pause = campaigns.step(&node, &seen).await;
        } else {
            campaigns.rest();
        }
        if stance.heartbeat {
            pause = pause.min(node.pulse().unwrap_or(pause));
        }
        // A single voter needs no poll, and waits for no votes.
        node.raft.runtime_config().elect(view.voters <= 1);
        node.raft.runtime_config().heartbeat(stance.heartbeat);
        if stance.handover != handover.0 {
            tracing::info!(
                from = ?handover.0, to = ?stance.handover,
                "the handover to another coordinator changed state"
            );
            handover = (stance.handover, now);
        }
        finish_change(&node, &seen);
        node.log.seal_if_due();
        // Under a leader, only the end of its lease is not announced by the metrics.
        let is_led = leader.is_some() && node.unled_for() < node.timing.lease();
        if !is_led || stance.handover != Handover::No || !node.log.is_sealed() {
            pause = pause.min(limits::WARDEN_CYCLE);
        }
        drop(node);
        tokio::select! {
            () = sleep(pause) => {}
            () = campaigns.changed() => {}
            _ = metrics.changed() => {}
        }
    }
}

fn has_successor(metrics: &Metrics, me: NodeId) -> bool {
    metrics.replication.as_ref().is_some_and(|progress| {
        let mut others = metrics.membership_config.voter_ids().filter(|voter| voter.0 != me);
        others.any(|voter| {
            let matched = progress.get(&voter).copied().flatten();
            matched.index() >= metrics.last_log_index
        })
    })
}

/// Completes a change of members whose leader was lost between its two steps.
fn finish_change<M: Machine>(node: &Arc<Node<M>>, metrics: &Metrics) {
    let membership = &metrics.membership_config;
    let halfway = membership.membership().get_joint_config().len() > 1;
    let committed = metrics.last_applied >= *membership.log_id();
    if metrics.state != ServerState::Leader || !halfway || !committed {
        return;
    }
    // Locked while another task changes the members.
    let Ok(changing) = node.changing.clone().try_lock_owned() else { return };
    let raft = node.raft.clone();
    tokio::spawn(async move {
        let nobody = ChangeMembers::AddVoterIds(Default::default());
        match raft.change_membership(nobody, false).await {
            Ok(_) => tracing::info!("completed an interrupted Raft membership change"),
            Err(err) => {
                tracing::warn!(error = %err, "could not complete an interrupted Raft membership change")
            }
        }
        drop(changing);
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view() -> View {
        View {
            reluctant: true,
            voters: 3,
            leads: false,
            successor: true,
            leaderless: Duration::ZERO,
            handover: Handover::No,
            since: Duration::ZERO,
        }
    }

    #[test]
    fn the_willing_and_the_only_voter_lead() {
        let willing = Stance { elect: true, heartbeat: true, handover: Handover::No };
        assert_eq!(stance(View { reluctant: false, leads: true, ..view() }), willing);
        assert_eq!(stance(View { voters: 1, leads: true, ..view() }), willing);
    }

    #[test]
    fn the_reluctant_campaigns_only_when_nobody_else_does() {
        assert!(!stance(view()).elect);
        assert!(stance(View { leaderless: limits::RELUCTANCE_MAX, ..view() }).elect);
    }

    #[test]
    fn the_reluctant_leader_falls_silent_for_a_bounded_time_and_rests() {
        let leads = View { leads: true, ..view() };
        let alone = stance(View { successor: false, ..leads });
        assert_eq!((alone.heartbeat, alone.handover), (true, Handover::No));
        let silent = stance(leads);
        assert_eq!((silent.heartbeat, silent.handover), (false, Handover::Silent));
        let late = View { handover: Handover::Silent, since: limits::HANDOVER_WITHIN, ..leads };
        let resting = stance(late);
        assert_eq!((resting.heartbeat, resting.handover), (true, Handover::Resting));
        let again = View { handover: Handover::Resting, since: limits::HANDOVER_PAUSE, ..leads };
        assert_eq!(stance(again).handover, Handover::No);
    }
}
