//! What the nodes of a follower have. They are asked, because writes would pause for a heartbeat.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_agent::Agent;
use quorate_api::follow::FollowerCopy;
use quorate_core::authority::Inheritance;
use quorate_core::follow::{Copy, first_rule, holds};
use quorate_core::{Lsn, NodeId, Rule, State};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::web::client::ask_node;

/// Longest time for a node's answer.
const ANSWER_WAIT: Duration = Duration::from_secs(3);
/// Longest time in one attempt until enough nodes have replayed the leader's last WAL.
const REPLAY_WAIT: Duration = Duration::from_secs(10);
/// Longest replication lag with which a node lets the leader stop.
const LAG_MAX: Duration = Duration::from_secs(3);
/// Pause between two checks of that.
const REPLAY_POLL: Duration = Duration::from_millis(20);

pub(super) type Copies = BTreeMap<NodeId, Copy>;

/// The copies of the nodes that answer, and whose copies count for commits.
pub(super) async fn gather(agent: &Arc<Agent>, state: &State) -> Copies {
    let (document, status) = (state.document(), agent.status());
    let counts = |node: &NodeId| {
        document.node(*node).counts(document.timing)
            && !state.leaving.contains(node)
            && status.hears(*node).is_some()
    };
    let ask = |node| {
        let agent = Arc::clone(agent);
        timeout(ANSWER_WAIT, async move {
            let copy = match node == agent.node.parts.me {
                false => ask_node::<FollowerCopy>(&agent.node, node, &()).await.ok()?.ok(),
                true => quorate_agent::features::follow::own_copy(&agent.following).await.ok(),
            };
            Some((node, copy?))
        })
    };
    let asked: JoinSet<_> = state.data_nodes().filter(counts).map(ask).collect();
    asked.join_all().await.into_iter().flatten().flatten().collect()
}

/// The most advanced copy.
pub(super) fn best(copies: &Copies) -> Option<&Copy> {
    copies.values().max_by_key(|copy| (copy.wal.timeline, copy.wal.end))
}

/// The first commit rule of these nodes.
pub(super) fn rule(state: &State, copies: &Copies) -> Result<Rule, String> {
    first_rule(state, copies.keys().copied().collect())
}

/// The nodes whose replay does not reach a position of the leader soon.
pub(super) async fn stalled(agent: &Arc<Agent>, state: &State, end: Lsn) -> Vec<NodeId> {
    let deadline = Instant::now() + LAG_MAX;
    loop {
        let mut late = gather(agent, state).await;
        // The position may lie within a record.
        late.retain(|_, copy| {
            copy.wal.end < end && !(copy.has_replayed_all && copy.received >= end)
        });
        if late.is_empty() || Instant::now() > deadline {
            return late.into_keys().collect();
        }
        sleep(REPLAY_POLL).await;
    }
}

/// Waits until a commit set has this WAL, so that the loss of a node cannot take it away.
pub(super) async fn held(
    agent: &Arc<Agent>,
    state: &State,
    wal: &Inheritance,
) -> Result<Rule, String> {
    let deadline = Instant::now() + REPLAY_WAIT;
    loop {
        let copies = gather(agent, state).await;
        let rule = rule(state, &copies)?;
        if rule.is_commit_set(&holds(&copies, wal)) {
            return Ok(rule);
        }
        if Instant::now() > deadline {
            return Err(format!("too few nodes have replayed the WAL up to {}", wal.end));
        }
        sleep(REPLAY_POLL).await;
    }
}
