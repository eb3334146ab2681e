//! Stops the standbys' WAL receivers and their early WAL, so that no new commit can reach a quorum.

use anyhow::Result;
use rustix::process::{Pid, Signal};

use super::rig::Rig;
use crate::{Cluster, limits, process};

/// A stall. Dropping it lets the receivers continue.
pub(super) struct Stall<'a> {
    cluster: &'a Cluster,
    receivers: Vec<Pid>,
}

impl<'a> Stall<'a> {
    pub(super) fn begin(rig: &'a Rig) -> Result<Self> {
        let find = || rig.standbys().iter().map(|it| rig.cluster.walreceiver(it).ok()).collect();
        let receivers = rig.cluster.wait_until(limits::REJOIN, "both standbys stream", find)?;
        let stall = Self { cluster: &rig.cluster, receivers };
        rig.cluster.hold_wal(&rig.writer);
        process::signal_all(&stall.receivers, Signal::STOP);
        let has_stopped = || stall.holds().then_some(());
        rig.cluster.wait_until(limits::RECOVER, "the WAL receivers have stopped", has_stopped)?;
        Ok(stall)
    }

    /// Whether all receivers are still stopped. On a busy host, a node may have replaced one.
    pub(super) fn holds(&self) -> bool {
        self.receivers.iter().all(|pid| {
            let status = std::fs::read_to_string(format!("/proc/{}/status", pid.as_raw_nonzero()));
            status.is_ok_and(|status| status.contains("State:\tT"))
        })
    }
}

impl Drop for Stall<'_> {
    fn drop(&mut self) {
        process::signal_all(&self.receivers, Signal::CONT);
        self.cluster.heal();
    }
}
