//! A cluster that follows: decisions about its head, its lag and a change of the lead.
//!
//! [`crate::state::Lead`] is the replicated record, which checks every change again.

mod handover;
mod leader_ends;
mod status;

pub use handover::{Copy, Step, first_rule, holds, next_step};
pub use leader_ends::LeaderEnds;
pub use status::{FollowStatus, Way};

use crate::coordinator::ClusterView;
use crate::role::Role;
use crate::status::Doing;
use crate::{NodeId, observed, upstream};

/// The rule ID of a node that gets its WAL from an archive, and so cannot stream it to others.
pub const FROM_ARCHIVE: &str = "follow-archive";

/// The head: the node that streams from the other cluster for this node, so that WAL crosses the
/// line between the regions once. `None`: this node streams from there itself.
///
/// Only a node with an earlier name qualifies, so streams form no circle. Nodes need not agree.
pub fn head(view: &ClusterView<'_>) -> Option<NodeId> {
    // A foreign database lacks the role with which nodes stream from each other.
    view.state.lead.partner()?;
    let document = view.state.document();
    view.state.data_nodes().take_while(|node| *node < view.me).find(|node| {
        let streams = view.status(*node).is_some_and(|status| {
            upstream::feeds(status, view.state.authority.term)
                && status.because.rule != FROM_ARCHIVE
        });
        streams && observed::is_heard(view, *node) && document.node(*node).role == Role::Ha
    })
}

/// Whether this node must wait before it copies the leader's new major version. One node at a time
/// gives the cluster its first copy soonest.
pub fn waits_to_copy(view: &ClusterView<'_>) -> bool {
    let authority = &view.state.authority;
    let is_busy = |node: NodeId| {
        let status = view.status(node).filter(|_| observed::is_heard(view, node));
        status.is_some_and(|it| {
            it.term < authority.term || it.doing == Doing::Cloning || it.because.rule == "R23"
        })
    };
    authority.is_switching_version()
        && view.state.data_nodes().take_while(|node| *node < view.me).any(is_busy)
}
