//! The nodes for whose answers the gateway no longer waits.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_core::NodeId;
use quorate_core::coordinator::Peer;
use quorate_link::clock;

use super::silence;
use crate::link_port::PEER_LOST;

/// Silence after which running reads move to another server, if no part of their result has
/// arrived. Longer than the silence that stops new reads, because a long read must start again.
const ANSWER_SILENCE: Duration = Duration::from_secs(3);

/// Nodes that were silent for so long that their connections are closed. A node that never
/// reported is not lost: connections to it may have just begun.
pub(super) fn lost(peers: &BTreeMap<NodeId, Peer>) -> BTreeSet<NodeId> {
    let now = clock::now();
    let is_lost = |peer: &Peer| peer.heard.is_some_and(|heard| now.since(heard) >= PEER_LOST);
    peers.iter().filter(|(_, peer)| is_lost(peer)).map(|(n, _)| *n).collect()
}

/// Nodes that were silent for so long that running reads move to another server.
pub(super) fn silent(peers: &BTreeMap<NodeId, Peer>) -> BTreeSet<NodeId> {
    let now = clock::now();
    let silent = peers.iter().filter(|(_, peer)| silence(peer, now) >= ANSWER_SILENCE);
    silent.map(|(n, _)| *n).collect()
}
