//! Chooses among an item's copies by their distance.

use std::time::Duration;

use quorate_core::NodeId;
use quorate_core::slowness::RoundTrips;

use crate::limits::NEAR_MARGIN;

/// The node that coordinates an operation: the first of `copies` that reaches `needed` of them about
/// as quickly as any other. The choice does not depend on the node that asks, because two
/// coordinators of one item outbid each other.
pub(crate) fn coordinator(trips: &RoundTrips, copies: &[NodeId], needed: u8) -> Option<NodeId> {
    let to_quorum = |from: NodeId| {
        let mut times: Vec<_> = copies.iter().map(|to| trips.between(from, *to)).collect();
        times.sort_unstable();
        times.into_iter().take(needed.into()).next_back().unwrap_or_default()
    };
    let best = copies.iter().copied().map(to_quorum).min()?;
    copies.iter().copied().find(|node| is_near(to_quorum(*node), best))
}

/// Orders the nodes as `me` asks them: itself, the near ones, and then the others by distance. Among
/// near nodes, each node prefers its successor by name, which spreads the load.
pub(crate) fn nearest_first(trips: &RoundTrips, me: NodeId, nodes: &mut [NodeId]) {
    let others = nodes.iter().filter(|node| **node != me);
    let best = others.map(|node| trips.between(me, *node)).min().unwrap_or_default();
    nodes.sort_by_key(|node| {
        let distance = Some(trips.between(me, *node)).filter(|time| !is_near(*time, best));
        (distance, *node < me, *node)
    });
}

fn is_near(time: Duration, best: Duration) -> bool {
    time <= 2 * best + NEAR_MARGIN
}
