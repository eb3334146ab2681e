//! Stops the standbys' WAL receivers, so that no new commit can reach a quorum.

use anyhow::Result;
use rustix::process::{Pid, Signal};

use super::rig::Rig;
use crate::{limits, process};

/// A stall. Dropping it lets the receivers continue.
pub(super) struct Stall {
    receivers: Vec<Pid>,
}

impl Stall {
    pub(super) fn begin(rig: &Rig) -> Result<Self> {
        let find = || rig.standbys().iter().map(|it| rig.cluster.walreceiver(it).ok()).collect();
        let receivers = rig.cluster.wait_until(limits::REJOIN, "both standbys stream", find)?;
        let stall = Self { receivers };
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

impl Drop for Stall {
    fn drop(&mut self) {
        process::signal_all(&self.receivers, Signal::CONT);
    }
}
