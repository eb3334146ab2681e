//! Quorum tables in the replicated state.

use super::{Applied, State, WallMillis};
use crate::NodeId;
use crate::tables::{Keepers, TablesChange};

impl State {
    /// The nodes that may keep copies of quorum tables: data nodes that have opened their store
    /// and are not leaving.
    pub fn table_keepers(&self) -> Keepers {
        let keeps = |n: &NodeId| self.tables.disks.contains_key(n) && !self.leaving.contains(n);
        self.data_nodes().filter(keeps).map(|node| (node, self.nodes[&node].zone.clone())).collect()
    }

    pub(super) fn change_tables(&mut self, at: WallMillis, change: &TablesChange) -> Applied {
        if let TablesChange::Register { node, .. } = change
            && !self.nodes.contains_key(node)
        {
            return Err(format!("{node} is not in the cluster"));
        }
        for because in self.tables.apply(at, change)? {
            self.note(at, "tables", because);
        }
        Ok(())
    }

    /// Marks the copies of former members as lost.
    pub(super) fn forget_table_copies(&mut self, at: WallMillis) {
        let known = self.tables.disks.keys().copied();
        let gone: Vec<NodeId> = known.filter(|node| !self.nodes.contains_key(node)).collect();
        for node in gone {
            for because in self.tables.remove_node(node) {
                self.note(at, "tables", because);
            }
        }
    }
}
