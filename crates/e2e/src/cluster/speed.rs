//! Gives a cluster's cables and disks their lasting [`Slowness`].

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::Cluster;
use crate::flushes::Flushes;
use crate::limits;
use crate::slowness::Slowness;

/// The flushes of one node's two programs.
#[derive(Debug)]
pub(super) struct Throttle {
    pub(super) quorate: Flushes,
    pub(super) postgres: Flushes,
}

impl Throttle {
    pub(super) fn new(programs: &Path) -> Result<Self> {
        Ok(Self { quorate: Flushes::wrap(programs)?, postgres: Flushes::wrap(programs)? })
    }
}

impl Cluster {
    /// Replaces the cluster's slowness, also for open connections. Every wait for the cluster then
    /// gets the time that the slowness may add to a failover.
    pub fn set_slowness(&mut self, slowness: Slowness) -> Result<()> {
        for ((from, to), cable) in &self.cables {
            cable.set_round_trip(slowness.round_trip(from, to));
        }
        for node in &self.nodes {
            let own_flush = slowness.own_flush(&node.name);
            let Some(throttle) = self.builder.throttles.get(&node.name) else {
                ensure!(own_flush.is_zero(), "slow flushes need `Builder::throttled_disks`");
                continue;
            };
            throttle.quorate.set_delay(own_flush)?;
            throttle.postgres.set_wal_delay(slowness.wal_flush(&node.name))?;
        }
        self.slowness = slowness;
        Ok(())
    }

    /// How long this cluster may take to serve writes again after a single fault.
    pub fn recovery_limit(&self) -> Duration {
        limits::RECOVER + self.slowness.added_to_failover()
    }
}
