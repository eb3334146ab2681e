//! Applies rule R18 to connections: this node's mark, the marks of its peers, and the refusals.
//!
//! [`quorate_core::disk`] has the rule. A caller shows its mark in the handshake, a server in its
//! greeting, and heartbeats carry the ticks. Everything here is in memory, because heartbeat
//! threads use it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_core::disk::{Mark, Register, Run, Verdict};
use quorate_core::{Moment, NodeId};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::open_streams::OpenStream;
use crate::{clock, limits};

/// The last accepted mark of a peer, and where that process ran.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sighting {
    /// The mark, without earlier runs.
    pub mark: Mark,
    /// The address of the process.
    pub at: IpAddr,
}

/// A process with a peer's identity that this node has refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RefusedCopy {
    /// The address of the refused process.
    pub at: IpAddr,
    /// The address of the accepted one.
    pub accepted_at: IpAddr,
    when: Moment,
}

/// A peer's proof that this node's disk is behind another disk with the same identity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Superseded {
    /// The peer.
    pub by: NodeId,
    /// Where the peer saw the other disk's process.
    pub other_at: IpAddr,
}

/// Why a process may not speak as a node.
#[derive(Debug)]
pub(crate) enum Objection {
    /// Another process with that identity spoke from this address a moment ago.
    Wait(IpAddr),
    /// The disk is behind this one.
    Behind(Sighting),
    /// The accepted process shows an old tick. Its handshake may have waited while this node hung,
    /// so only that process can tell whether its machine was rolled back.
    Late(Sighting),
}

impl std::fmt::Display for Objection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Wait(at) => write!(f, "must wait until the node's process at {at} is silent"),
            Self::Behind(Sighting { at, .. }) => {
                write!(f, "runs on an outdated copy of the disk that the node has used at {at}")
            }
            Self::Late(_) => write!(f, "sent a handshake that is older than its last heartbeat"),
        }
    }
}

/// An accepted run's permission to speak, which ends when a successor is accepted.
#[derive(Debug, Clone, Default)]
pub(crate) struct Pass {
    /// `None` if the node shows no mark.
    run: Option<u32>,
    ended: Arc<AtomicBool>,
    /// Set in a stream's own copy.
    pub(crate) stream: Option<Arc<OpenStream>>,
}

impl Pass {
    /// Fails if the stream's process no longer speaks for its node.
    pub(crate) fn check(&self) -> std::io::Result<()> {
        match self.ended.load(Ordering::SeqCst) {
            true => Err(std::io::Error::other("another process of the node has taken over")),
            false => self.check_ca(),
        }
    }

    /// Fails if a rotation of the CA has ended the stream.
    pub(crate) fn check_ca(&self) -> std::io::Result<()> {
        self.stream.as_deref().map_or(Ok(()), OpenStream::check)
    }
}

/// What this node knows about its own disk and those of its peers. Clones share everything.
#[derive(Debug, Clone, Default)]
pub struct Disks {
    known: Arc<Mutex<Known>>,
    superseded: watch::Sender<Option<Superseded>>,
}

#[derive(Debug, Default)]
struct Known {
    own: Option<Mark>,
    register: Register,
    accepted: BTreeMap<NodeId, (IpAddr, Pass)>,
    refused: BTreeMap<NodeId, RefusedCopy>,
}

impl Disks {
    /// Begins with the sightings of an earlier process. Call it before the first connection.
    pub fn remember(&self, kept: BTreeMap<NodeId, Sighting>) {
        let pass = |mark: &Mark| Pass { run: Some(mark.run.id), ..Pass::default() };
        let mut known = self.known();
        known.accepted = kept.iter().map(|(node, s)| (*node, (s.at, pass(&s.mark)))).collect();
        known.register = Register::new(kept.into_iter().map(|(n, s)| (n, s.mark)), clock::now());
    }

    /// What the next process must remember.
    pub fn sightings(&self) -> BTreeMap<NodeId, Sighting> {
        let known = self.known();
        known.accepted.keys().filter_map(|node| Some((*node, known.sighting(*node)?))).collect()
    }

    /// Shows this mark from now on. It must be on disk.
    pub fn show(&self, mark: Mark) {
        self.known().own = Some(mark);
    }

    /// The processes that this node has refused within [`limits::COPY_REMEMBERED`].
    pub fn refused(&self) -> BTreeMap<NodeId, RefusedCopy> {
        let (mut known, now) = (self.known(), clock::now());
        known.refused.retain(|_, copy| now.since(copy.when) < limits::COPY_REMEMBERED);
        known.refused.clone()
    }

    /// Waits until a peer proves that this node's disk is behind. The process must end then.
    pub async fn superseded(&self) -> Superseded {
        let mut proof = self.superseded.subscribe();
        loop {
            if let Some(superseded) = *proof.borrow_and_update() {
                return superseded;
            }
            // The sender lives as long as `self`.
            let _ = proof.changed().await;
        }
    }

    pub(crate) fn own(&self) -> Option<Mark> {
        self.known().own.clone()
    }

    /// This node's newest tick, or zero.
    pub(crate) fn own_tick(&self) -> u32 {
        self.known().own.as_ref().map_or(0, |mark| mark.run.tick)
    }

    /// Decides whether the process at this address may speak as `node`.
    pub(crate) fn meet(
        &self,
        node: NodeId,
        shown: Option<&Mark>,
        at: IpAddr,
    ) -> Result<Pass, Objection> {
        let (mut known, now, at) = (self.known(), clock::now(), at.to_canonical());
        let run = shown.map(|mark| mark.run.id);
        match (known.register.meet(node, shown, now), known.sighting(node)) {
            (Verdict::Wait, Some(seen)) => Err(Objection::Wait(seen.at)),
            (Verdict::Behind, Some(seen)) if run == Some(seen.mark.run.id) => {
                Err(Objection::Late(seen))
            }
            (Verdict::Behind, Some(seen)) => {
                known.refused.insert(node, RefusedCopy { at, accepted_at: seen.at, when: now });
                Err(Objection::Behind(seen))
            }
            (Verdict::Successor, _) => {
                let pass = Pass { run, ..Pass::default() };
                if let Some((_, former)) = known.accepted.insert(node, (at, pass.clone())) {
                    former.ended.store(true, Ordering::SeqCst);
                }
                Ok(pass)
            }
            _ => {
                let accepted = known.accepted.get(&node).filter(|_| run.is_some());
                Ok(accepted.map(|(_, pass)| pass.clone()).unwrap_or_default())
            }
        }
    }

    /// Notes the tick in a heartbeat.
    pub(crate) fn tick(&self, node: NodeId, pass: &Pass, tick: u32) {
        if let Some(id) = pass.run {
            self.known().register.tick(node, Run { id, tick }, clock::now());
        }
    }

    /// Checks an accepted peer's claim that it has seen a disk ahead of this node's.
    pub(crate) fn weigh(&self, by: NodeId, seen: &Sighting) {
        if self.own().is_some_and(|own| !own.continues(&seen.mark)) {
            self.superseded.send_replace(Some(Superseded { by, other_at: seen.at }));
        }
    }

    /// Forgets the nodes that have left the cluster.
    pub(crate) fn retain(&self, is_member: impl Fn(NodeId) -> bool) {
        let mut known = self.known();
        known.register.retain(&is_member);
        known.accepted.retain(|node, _| is_member(*node));
        known.refused.retain(|node, _| is_member(*node));
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Known {
    fn sighting(&self, node: NodeId) -> Option<Sighting> {
        Some(Sighting { mark: self.register.seen(node)?.brief(), at: self.accepted.get(&node)?.0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_handshake_is_not_called_a_copy() {
        let (disks, at) = (Disks::default(), IpAddr::from([10, 0, 0, 2]));
        let (node, first) = (NodeId::new("n2").unwrap(), Mark::default().next_run(1, 1));
        let pass = disks.meet(node, Some(&first), at).unwrap();
        disks.tick(node, &pass, 100);
        let objection = |mark| disks.meet(node, Some(mark), at).unwrap_err().to_string();
        assert!(objection(&first).contains("older than its last heartbeat"));
        assert!(disks.refused().is_empty());
        let copy = first.next_run(2, 9);
        assert!(objection(&copy).contains("outdated copy"));
        assert_eq!(disks.refused().len(), 1);
    }
}
