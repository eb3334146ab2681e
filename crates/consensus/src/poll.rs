//! Raft's "pre-vote": a node asks the other voters before it campaigns, so that a node that was cut
//! off does not disturb the cluster when it returns.
//!
//! Each campaign raises the Raft term, which deposes a healthy leader, and makes the votes for an
//! earlier campaign useless. A node therefore campaigns only after a majority has reported that it
//! has no leader either, flushes no vote, and finds this node's log complete enough. The poll
//! changes no state, and safety does not depend on it.

use std::collections::BTreeSet;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::limits;
use crate::log::Node;
use crate::machine::Machine;
use crate::raft::{LogId, Name};
use crate::wire::{Ask, Reply};

/// Asks each voter again and again, at that voter's own pace, until it is dropped.
pub(crate) struct Poll {
    /// The sets of which each needs a majority: two while the members change.
    voters: Vec<BTreeSet<Name>>,
    /// The voters whose last answer was yes.
    listening: watch::Receiver<BTreeSet<Name>>,
    _asking: JoinSet<()>,
}

impl Poll {
    pub(crate) fn begin<M: Machine>(node: &Node<M>) -> Self {
        let (members, me, last_log) = (node.membership(), Name(node.me), node.log.last());
        let (answers, listening) = watch::channel(BTreeSet::from([me]));
        let mut asking = JoinSet::new();
        for voter in members.voter_ids().filter(|voter| *voter != me) {
            let store = members.get_node(&voter).map(|member| member.store);
            let (peers, answers) = (node.peers.clone(), answers.clone());
            asking.spawn(async move {
                loop {
                    let (ask, within) = (Ask::Poll { last_log }, limits::ANSWER_WITHIN);
                    let reply = peers.ask(voter.0, store, ask, Vec::new(), within).await;
                    answers.send_if_modified(|listening| match reply {
                        Ok(Reply::Poll { listens: true }) => listening.insert(voter),
                        Ok(_) | Err(_) => listening.remove(&voter),
                    });
                    sleep(limits::POLL_PAUSE).await;
                }
            });
        }
        Self { voters: members.get_joint_config().clone(), listening, _asking: asking }
    }

    /// Whether a majority would listen to this node as a candidate.
    pub(crate) fn is_won(&self) -> bool {
        let listening = self.listening.borrow();
        self.voters.iter().all(|set| set.intersection(&listening).count() * 2 > set.len())
    }

    /// Returns when a voter has changed its answer.
    pub(crate) async fn changed(&mut self) {
        if self.listening.changed().await.is_err() {
            std::future::pending().await
        }
    }
}

impl<M: Machine> Node<M> {
    /// Whether this voter would listen to a candidate whose log ends there.
    pub(crate) fn listens(&self, last_log: Option<LogId<Name>>) -> bool {
        self.is_running() && self.unled_for() > self.timing.lease() && last_log >= self.log.last()
    }
}
