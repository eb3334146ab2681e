//! Whether a leader and its followers are in contact, however long their requests take.
//!
//! The Raft library sends no heartbeat while it flushes, or while a follower's answer is due. With
//! slow disks or lines, every entry would then cause an election. So a leader fills those gaps with
//! *pulses*, which carry its vote and are answered from memory. A node whose disk is stuck neither
//! sends nor accepts them.
//!
//! Pulses only hold elections back. No commit and no read counts them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_core::NodeId;
use tokio::time::Instant;

use crate::log::Node;
use crate::machine::Machine;
use crate::raft::{Name, Vote};

/// When this node last exchanged a message with its leader, or with each follower.
#[derive(Default)]
pub(crate) struct Contacts(Mutex<Times>);

#[derive(Default)]
struct Times {
    /// The last leader or candidate that this node accepted.
    heard: Option<(NodeId, Instant)>,
    /// Whether its process is known to have ended since.
    is_gone: bool,
    sent: BTreeMap<NodeId, Instant>,
    confirmed: BTreeMap<NodeId, Instant>,
}

impl Contacts {
    fn lock(&self) -> MutexGuard<'_, Times> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes a message from the owner of this vote.
    pub(crate) fn hear(&self, vote: &Vote<Name>) {
        let mut times = self.lock();
        times.heard = vote.leader_id().voted_for().map(|name| (name.0, Instant::now()));
        times.is_gone = false;
    }

    pub(crate) fn heard(&self) -> Option<(NodeId, Instant)> {
        self.lock().heard
    }

    pub(crate) fn set_gone(&self, is_gone: bool) {
        self.lock().is_gone = is_gone;
    }

    pub(crate) fn is_gone(&self) -> bool {
        self.lock().is_gone
    }

    pub(crate) fn note_sent(&self, to: NodeId) {
        self.lock().sent.insert(to, Instant::now());
    }

    /// Notes that a node has just accepted this one as its leader.
    pub(crate) fn note_confirmed(&self, by: NodeId) {
        self.lock().confirmed.insert(by, Instant::now());
    }

    /// The time within which a majority of each set of voters has confirmed `me`.
    pub(crate) fn quorum_age(&self, me: NodeId, sets: &[BTreeSet<Name>]) -> Option<Duration> {
        let times = self.lock();
        let age = |voter: &Name| match voter.0 == me {
            true => Some(Duration::ZERO),
            false => times.confirmed.get(&voter.0).map(Instant::elapsed),
        };
        sets.iter().try_fold(Duration::ZERO, |oldest, voters| {
            let mut ages: Vec<Duration> = voters.iter().filter_map(age).collect();
            ages.sort_unstable();
            Some(oldest.max(*ages.get(voters.len() / 2)?))
        })
    }
}

impl<M: Machine> Node<M> {
    /// Sends the pulses that are due. Returns the time until the next, if this node sends any.
    pub(crate) fn pulse(self: &Arc<Self>) -> Option<Duration> {
        let (now, flushes) = (Instant::now(), self.log.flushes());
        let is_own = |vote: &Vote<Name>| vote.leader_id().voted_for() == Some(Name(self.me));
        let vote = self.log.newest_vote().filter(is_own)?;
        // A candidate and a winner flush before they can send anything else.
        let is_flushing = flushes.idle_for(now) < self.timing.heartbeat;
        if flushes.is_stuck(now) || !(self.leads() || is_flushing) {
            return None;
        }
        let every = self.timing.pulse_every();
        let mut next = every;
        for (peer, member) in self.membership().nodes().filter(|(peer, _)| peer.0 != self.me) {
            let silence = self.contacts.lock().sent.get(&peer.0).map_or(every, |at| now - *at);
            if silence < every {
                next = next.min(every - silence);
                continue;
            }
            self.contacts.note_sent(peer.0);
            let (peers, contacts) = (self.peers.clone(), self.contacts.clone());
            let (peer, store) = (peer.0, member.store);
            tokio::spawn(async move {
                if peers.pulse(peer, store, vote).await {
                    contacts.note_confirmed(peer);
                }
            });
        }
        Some(next)
    }

    /// Takes a pulse. Returns whether this node would accept an append with that vote.
    pub(crate) fn take_pulse(&self, vote: &Vote<Name>) -> bool {
        let is_current = self.log.newest_vote().is_none_or(|own| *vote >= own);
        let is_accepted =
            is_current && self.is_running() && !self.log.flushes().is_stuck(Instant::now());
        if is_accepted {
            self.contacts.hear(vote);
        }
        is_accepted
    }

    /// For a leader: the time within which a majority has confirmed it.
    pub(crate) fn quorum_age(&self) -> Option<Duration> {
        self.contacts.quorum_age(self.me, self.membership().get_joint_config())
    }

    /// The time for which this node has been without a leader, and without work for one or for a
    /// candidate.
    pub(crate) fn unled_for(&self) -> Duration {
        let silence = match self.leads() {
            true => self.quorum_age(),
            false => self.contacts.heard().map(|(_, at)| at.elapsed()),
        };
        let idle = self.log.flushes().idle_for(Instant::now());
        silence.map_or(idle, |silence| silence.min(idle))
    }
}
