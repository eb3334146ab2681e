//! What a region must not use while one of its nodes runs an older release.

use quorate_core::NodeId;
use quorate_core::compatibility::WHOLE_SCHEMAS_FORMAT;
use quorate_regions::Error;

use crate::node::Node;

/// The first storage format whose nodes open a sealed password.
pub(super) const SEAL_FORMAT: u32 = 5;

/// Another node that is not known to read a storage format.
pub(super) fn older_node(node: &Node, wanted: u32) -> Option<NodeId> {
    let (state, peers) = (node.parts.consensus.state(), node.parts.health.peers());
    let format = |name: &NodeId| Some(peers.get(name)?.status.as_ref()?.format);
    state.nodes.keys().copied().find(|name| *name != node.parts.me && format(name) < Some(wanted))
}

/// An older node would apply no schema changes as the writer.
pub(super) fn check_upgraded(node: &Node) -> Result<(), Error> {
    older_node(node, WHOLE_SCHEMAS_FORMAT).map_or(Ok(()), |name| {
        Err(Error::Refused(format!(
            "node {name} is down, or runs a Quorate that cannot exchange whole schemas: start or upgrade it"
        )))
    })
}
