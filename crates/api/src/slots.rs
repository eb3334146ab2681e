//! Replication slots.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::lag::Percentiles;
use quorate_core::slots::{Carried, CarryStage, DiskStanding, SlotRecord, SlotSpec, SlotStanding};
use quorate_core::{Lsn, NodeId};
use serde::{Deserialize, Serialize};

/// All slots of one node, for `quorate slots`, the API and the web page.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SlotsReport {
    /// The node.
    pub node: NodeId,
    /// Whether it is the writer.
    pub writer: bool,
    /// Where its WAL ends.
    pub end: Lsn,
    /// The disk that holds its WAL.
    pub disk: Option<DiskStanding>,
    /// Its slots, by name.
    pub slots: Vec<SlotStanding>,
    /// The replicated records of adopted logical slots, with the gaps of lost ones.
    pub records: BTreeMap<String, SlotRecord>,
    /// Adopted slots that are not on this node.
    pub absent: BTreeMap<String, SlotSpec>,
    /// The nodes that carry the writer's slots, and the state of each copy.
    #[serde(default)]
    pub carried: BTreeMap<String, Carriers>,
    /// The lag of adopted slots' consumers in the last minutes, where known.
    #[serde(default)]
    pub lately: BTreeMap<String, Percentiles>,
}

/// A slot of the writer, and the nodes that carry it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Carriers {
    /// The position that its consumer has confirmed, as the writer reports it.
    pub consumer: Option<Lsn>,
    /// The state of each node's copy.
    pub nodes: BTreeMap<NodeId, Carried>,
}

impl Carriers {
    /// Nodes on which its consumer could continue if they became the writer.
    pub fn ready(&self) -> BTreeSet<NodeId> {
        let ready = self.nodes.iter().filter(|(_, c)| c.stage == CarryStage::Ready);
        ready.map(|(node, _)| *node).collect()
    }

    /// Which nodes carry a slot, and how far they are.
    pub fn sentence(&self, slot: &str) -> String {
        let each = |(node, carried): (&NodeId, &Carried)| {
            format!("{node} ({})", carried.words(self.consumer))
        };
        let nodes = self.nodes.iter().map(each).collect::<Vec<_>>().join(", ");
        match self.nodes.values().all(|c| c.stage == CarryStage::Missing) {
            true => format!("no standby synchronizes slot {slot}: {nodes}"),
            false => format!("slot {slot} is synchronized to {nodes}"),
        }
    }
}
