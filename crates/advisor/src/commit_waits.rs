//! The copies that commits wait for: whether each counts now, and how much WAL it lacks.

use std::collections::BTreeSet;

use quorate_api::status::{ClusterStatus, is_heard};
use quorate_core::document::Level;
use quorate_core::{Lsn, NodeId};

/// Whether commits wait for a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// The copy receives no WAL, so commits do not wait for it.
    Apart,
    /// Every commit needs this copy.
    Needed,
    /// The copy counts, but other copies can replace it.
    Counts,
}

/// A copy in the commit rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Copy {
    /// The node with the copy.
    pub node: NodeId,
    /// Whether commits wait for the copy.
    pub part: Part,
    /// Bytes of WAL that the copy has not yet received, flushed or applied, depending on `level`.
    pub missing: Option<u64>,
    /// Time of a small write to the copy's disk.
    pub disk_ms: Option<u64>,
}

/// The copies in the commit rule, without the writer's own. Empty while the writer is silent.
pub fn copies(status: &ClusterStatus, level: Level) -> Vec<Copy> {
    let heard = |writer: &NodeId| status.nodes.get(writer).is_some_and(is_heard);
    let Some((writer, rule)) = status.writer.filter(heard).zip(status.authority.rule()) else {
        return Vec::new();
    };
    let word = status.nodes.get(&writer).and_then(|m| m.status.as_ref()?.writer.as_ref());
    let held: BTreeSet<NodeId> =
        word.iter().flat_map(|w| w.standbys.keys().copied()).chain([writer]).collect();
    let needed = |node: &NodeId| {
        let without = held.iter().copied().filter(|n| n != node).collect();
        rule.is_commit_set(&held) && !rule.is_commit_set(&without)
    };
    let copy = |node: &NodeId| {
        let link = word.and_then(|w| w.standbys.get(node));
        let reached = link.map(|l| match level {
            Level::Received => l.written,
            Level::Flushed => l.flushed,
            Level::Applied => l.applied,
        });
        let part = match link {
            None => Part::Apart,
            Some(_) if needed(node) => Part::Needed,
            Some(_) => Part::Counts,
        };
        let missing = end(status).zip(reached).map(|(end, reached)| end.bytes_since(reached));
        let disk_ms = status.nodes.get(node).and_then(|m| m.status.as_ref()?.disk_ms);
        Copy { node: *node, part, missing, disk_ms }
    };
    rule.cohort.iter().filter(|n| **n != writer).map(copy).collect()
}

/// The end of the writer's WAL.
pub fn end(status: &ClusterStatus) -> Option<Lsn> {
    let writer = status.nodes.get(&status.writer?)?;
    Some(writer.status.as_ref()?.server.as_ref()?.flushed)
}

#[cfg(test)]
mod tests {
    use quorate_fixture::{good, node};

    use super::*;

    #[test]
    fn the_last_remaining_standby_is_needed() {
        let parts = |status: &ClusterStatus| {
            copies(status, Level::Flushed).iter().map(|c| (c.node, c.part)).collect::<Vec<_>>()
        };
        let mut status = good();
        assert_eq!(parts(&status), [(node("n2"), Part::Counts), (node("n3"), Part::Counts)]);
        let writer = status.nodes.get_mut(&node("n1")).unwrap().status.as_mut().unwrap();
        writer.writer.as_mut().unwrap().standbys.remove(&node("n3"));
        assert_eq!(parts(&status), [(node("n2"), Part::Needed), (node("n3"), Part::Apart)]);
        status.nodes.get_mut(&node("n1")).unwrap().gone = true;
        assert_eq!(parts(&status), [], "a lost writer's last report is out of date");
    }
}
