//! Metrics of slow lines and disks.

use std::fmt;

use super::Snapshot;
use crate::exposition::{Out, counter, gauge};

impl Snapshot {
    pub(super) fn slowness(&self, out: &mut Out<'_>) -> fmt::Result {
        let status = &self.status;
        let own = status.nodes.get(&status.me).and_then(|node| node.status.as_ref());
        let symptoms = own.map(|own| own.symptoms.clone()).unwrap_or_default();
        let peers = status.nodes.keys().filter(|node| **node != status.me);
        let ms = |peer| symptoms.round_trips_ms.get(peer).copied().unwrap_or_default();
        out.all(
            &gauge("quorate_round_trip_seconds", "Round trip to another node. 0 below 2 ms."),
            peers.map(|peer| (vec![("peer", peer.as_str())], ms(peer) as f64 / 1000.0)),
        )?;
        out.one(
            &gauge("quorate_flush_seconds", "Time of a flush on the answering node. 0 below 2 ms."),
            symptoms.flush().as_secs_f64(),
        )?;
        let timeouts = self.raft_timeouts.iter();
        out.all(
            &counter("quorate_raft_timeouts", "Waits of this node's Raft without an answer."),
            timeouts.map(|(kind, total)| (vec![("kind", kind.as_str())], *total as f64)),
        )
    }
}
