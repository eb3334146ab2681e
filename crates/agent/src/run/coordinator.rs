//! The coordinator: the leader of consensus checks the cluster and proposes the next change.
//!
//! On every node, this loop also influences which node leads consensus.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::coordinator::{Memory, Peer, decide};
use quorate_core::state::Change;
use quorate_core::{Answer, Because, NodeId};
use quorate_link::clock;
use tokio::time::Instant;

use crate::node::Node;
use crate::shared::limits::{ATTEND_EVERY, COORDINATE_EVERY, IDLE_DECIDE_EVERY, MEMBERSHIP_RETRY};

/// Runs until the process ends.
pub async fn run(node: Arc<Node>) {
    let mut memory = Memory::default();
    let mut membership = Membership::default();
    let mut state = node.parts.consensus.watch();
    let mut leader = node.parts.consensus.leader();
    loop {
        state.borrow_and_update();
        let led_by = *leader.borrow_and_update();
        choose_leader(&node, led_by);
        let leads = node.parts.consensus.is_leader();
        #[cfg(feature = "sabotage")]
        crate::shared::sabotage::kill_coordinator(&node.parts.archive_env);
        if leads {
            if let Some(change) = look(&node, &mut memory) {
                propose(&node, change).await;
            }
            membership.reconcile(&node);
        } else {
            memory = Memory::default();
            let reason = led_by
                .and_then(|l| node.parts.health.status_of(l))
                .and_then(|s| s.coordinating)
                .unwrap_or_else(|| Because::new("leader", "the coordinator has not reported yet"));
            node.set_coordinator_reason(reason);
        }
        let pause = if leads { COORDINATE_EVERY } else { ATTEND_EVERY };
        tokio::select! {
            _ = state.changed() => {}
            _ = leader.changed() => {}
            () = node.parts.health.changed.notified() => { node.wake.notify_one(); }
            () = node.parts.health.idle.pause(pause, IDLE_DECIDE_EVERY) => {}
        }
    }
}

/// Sets whether this node should lead consensus, and campaigns at once if the leader's process is
/// gone.
///
/// The writer should not lead: then a failover need not wait for an election of consensus. A node
/// that cannot hear the writer should not lead either, if another voter can hear it. Nor should a
/// node with a bad disk, because every change waits for the leader's, unless no other is better.
fn choose_leader(node: &Node, led_by: Option<NodeId>) {
    let parts = &node.parts;
    let state = parts.consensus.state();
    let writer = state.authority.writer;
    let peers = parts.health.peers();
    let suspect = state.document().suspect_after();
    let fresh = |p: &Peer| !p.gone && p.heard.is_some_and(|at| clock::now().since(at) < suspect);
    let hears_writer = |p: &Peer, w: NodeId| {
        fresh(p)
            && p.status.as_ref().and_then(|s| s.hears.get(&w)).is_some_and(|h| {
                !h.gone && h.silent_ms.is_some_and(|ms| u128::from(ms) < suspect.as_millis())
            })
    };
    let cannot_hear_writer = writer.is_some_and(|w| {
        w != parts.me
            && !peers.get(&w).is_some_and(fresh)
            && peers.iter().any(|(n, p)| *n != parts.me && *n != w && hears_writer(p, w))
    });
    let has_good_disk = |(name, peer): (&NodeId, &Peer)| {
        let is_good = peer.status.as_ref().is_some_and(|it| !it.symptoms.has_bad_disk());
        is_good && fresh(peer) && writer != Some(*name)
    };
    let symptoms = parts.health.symptoms();
    let has_worse_disk =
        symptoms.disk_error.is_some() || symptoms.has_bad_disk() && peers.iter().any(has_good_disk);
    // A winner hands over only when it serves, because its promotion needs a coordinator.
    let writes = node.serves(&state).is_some();
    parts.consensus.reluctant(writes || cannot_hear_writer || has_worse_disk);
    let gone = |n: NodeId| peers.get(&n).is_some_and(|p| p.gone);
    if led_by.is_some_and(gone) {
        parts.consensus.elect_now();
    }
}

fn look(node: &Node, memory: &mut Memory) -> Option<Change> {
    let verdict = node.with_view(|view| decide(view, memory));
    if node.coordinator_reason() != verdict.because {
        tracing::info!(rule = verdict.because.rule, "coordinator: {}", verdict.because.sentence);
        node.set_coordinator_reason(verdict.because);
        node.wake.notify_one();
    }
    verdict.change
}

async fn propose(node: &Node, change: Change) {
    match node.propose(change).await {
        Ok(Answer::Done) => {}
        Ok(Answer::Refused { because }) => {
            // The decision used outdated state. The next one uses the present state.
            tracing::debug!(because, "the cluster's state rejected a change");
            tokio::task::yield_now().await;
        }
        Err(e) => tracing::warn!(error = %e, "cannot record a change, trying again"),
    }
}

/// Makes the cluster's nodes the members of consensus.
#[derive(Default)]
struct Membership {
    next: Option<Instant>,
}

impl Membership {
    fn reconcile(&mut self, node: &Arc<Node>) {
        if self.next.is_some_and(|at| Instant::now() < at) {
            return;
        }
        let state = node.parts.consensus.state();
        let status = node.parts.consensus.status();
        let peers = node.parts.health.peers();
        let heard = |n: &NodeId| {
            peers
                .get(n)
                .and_then(|p| p.heard)
                .is_some_and(|at| clock::now().since(at) < Duration::from_secs(1))
        };
        let join = state.nodes.keys().find(|n| !status.voters.contains(n) && heard(n)).copied();
        let leave =
            status.voters.union(&status.learners).find(|n| !state.nodes.contains_key(n)).copied();
        if join.is_none() && leave.is_none() {
            return;
        }
        self.next = Some(Instant::now() + MEMBERSHIP_RETRY);
        let node = Arc::clone(node);
        quorate_tasks::spawn("membership", async move {
            let consensus = &node.parts.consensus;
            if let Some(name) = leave {
                log_change(name, "leave", consensus.remove(name).await);
            }
            if let Some(name) = join {
                log_change(name, "join", consensus.add(name).await);
            }
        });
    }
}

fn log_change(node: NodeId, what: &str, result: Result<(), quorate_consensus::Error>) {
    match result {
        Ok(()) => tracing::info!(%node, what, "the Raft membership changed"),
        Err(e) => {
            tracing::warn!(%node, what, error = %e, "cannot change the Raft membership yet");
        }
    }
}
