//! What the gateway must know of drains and switchovers.

use std::collections::BTreeSet;

use quorate_agent::Node;
use quorate_core::State;
use quorate_core::drain::DrainStatus;

use super::Cluster;

impl Cluster {
    /// The writer's part in planned work, and the sessions that its server has opened.
    pub(super) fn writers_drain(&self) -> (DrainStatus, BTreeSet<u16>) {
        let Node { parts, draining, .. } = &*self.node;
        match parts.consensus.state().authority.writer {
            Some(writer) if writer == parts.me => (draining.status(), draining.nested_sessions()),
            writer => writer
                .and_then(|it| parts.health.status_of(it))
                .map(|it| (it.drain, it.nested_sessions))
                .unwrap_or_default(),
        }
    }

    /// The message with which the gateway sends its clients away, if it does.
    pub(super) fn draining(&self, state: &State) -> Option<&'static str> {
        let message = match state.drained.contains(&self.node.parts.me) {
            true => "this node is drained for maintenance",
            false => "this node's gateway is shutting down",
        };
        self.node.draining.status().stage.is_closed().then_some(message)
    }
}
