//! Decides which nodes' answers count towards a quorum.

use quorate_core::NodeId;
use quorate_core::tables::{Layout, Place, Range};

use crate::flaw::{self, Flaw};

/// Whether these nodes include `needed` copies of the range, in both sets while it moves.
pub(crate) fn has_quorum(layout: &Layout, range: Range, nodes: &[NodeId], needed: u8) -> bool {
    let is_enough = |set: &[Place]| {
        set.iter().filter(|p| !p.lost && nodes.contains(&p.node)).count() >= usize::from(needed)
    };
    let [now, next] = layout.sets(range);
    is_enough(now) && (is_enough(next) || flaw::has(Flaw::WriteOneSet))
}

/// Whether a node's answer counts towards R.
pub(crate) fn is_reader(layout: &Layout, range: Range, node: NodeId) -> bool {
    layout.readers(range).iter().any(|place| place.node == node && !place.lost)
}
