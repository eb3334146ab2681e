//! Keeps changes from members whose release cannot read them, as in a rolling upgrade.

use quorate_core::NodeId;
use quorate_core::compatibility;
use quorate_core::state::Change;

use super::Node;

impl Node {
    /// Checks that every member can read a change.
    ///
    /// # Errors
    /// Which node cannot, and what to do.
    pub fn check_readers(&self, change: &Change) -> Result<(), String> {
        let peers = self.parts.health.peers();
        let state = self.parts.consensus.state();
        let others = state.nodes.keys().filter(|name| **name != self.parts.me);
        let heard = others.map(|name| (*name, peers.get(name).and_then(|p| p.status.as_ref())));
        let Some(feature) = compatibility::needed(change, compatibility::FEATURES) else {
            return Ok(());
        };
        let all_read_it = feature.format <= compatibility::in_use(&state);
        // An operator accepts an unfit writer because the fit node is lost, so it cannot be asked.
        let asks_silent = !all_read_it && !matches!(change, Change::AllowUnfit { .. });
        let doubtful = heard.filter(|(_, status)| status.is_some() || asks_silent);
        compatibility::check(change, compatibility::FEATURES, doubtful)
    }

    /// Whether every member is known to read this format.
    pub fn all_read(&self, format: u32) -> bool {
        let reads = |name: &NodeId| {
            *name == self.parts.me
                || self.parts.health.status_of(*name).is_some_and(|it| it.format >= format)
        };
        self.parts.consensus.state().nodes.keys().all(reads)
    }
}
