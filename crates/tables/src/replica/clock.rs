//! The node's hybrid clock: follows the wall clock, and is never below a version that it has seen.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::limits::CLOCK_LEAD_MAX;
use crate::model::Version;

pub(crate) struct Clock {
    cluster: Arc<dyn Cluster>,
    incarnation: u32,
    newest: AtomicU64,
    /// The time of the cluster's median wall clock, and when it was taken.
    agreed: Mutex<Option<(u64, Instant)>>,
    /// The same for the slowest wall clock.
    slowest: Mutex<Option<(u64, Instant)>>,
}

impl Clock {
    pub(super) fn new(cluster: Arc<dyn Cluster>, incarnation: u32, newest: u64) -> Self {
        Self {
            cluster,
            incarnation,
            newest: AtomicU64::new(newest),
            agreed: Mutex::default(),
            slowest: Mutex::default(),
        }
    }

    /// The wall clock, unless it is far ahead of the other nodes' clocks. So one wrong clock
    /// neither expires items early nor pulls all versions into the future.
    pub(crate) fn wall(&self) -> u64 {
        let agreed = *self.agreed.lock().unwrap_or_else(PoisonError::into_inner);
        let most =
            agreed.map(|(time, at)| time + (at.elapsed() + CLOCK_LEAD_MAX).as_micros() as u64);
        self.cluster.wall().min(most.unwrap_or(u64::MAX))
    }

    /// Records the median of this node's wall clock and those that other nodes have just reported.
    pub(crate) fn compare(&self, mut others: Vec<u64>) {
        others.push(self.cluster.wall());
        others.sort_unstable();
        *self.slowest.lock().unwrap_or_else(PoisonError::into_inner) =
            Some((others[0], Instant::now()));
        let median = (others[(others.len() - 1) / 2], Instant::now());
        *self.agreed.lock().unwrap_or_else(PoisonError::into_inner) = Some(median);
    }

    /// How far a version is ahead of the slowest node's clock.
    pub(crate) fn lead(&self, version: Version) -> Duration {
        let slowest = *self.slowest.lock().unwrap_or_else(PoisonError::into_inner);
        slowest.map_or(Duration::MAX, |(time, at)| {
            Duration::from_micros(version.time.saturating_sub(time)).saturating_sub(at.elapsed())
        })
    }

    /// The newest time that this node has seen or assigned.
    pub(crate) fn newest(&self) -> u64 {
        self.newest.load(Ordering::SeqCst)
    }

    pub(crate) fn observe(&self, time: u64) {
        self.newest.fetch_max(time, Ordering::SeqCst);
    }

    /// A new version, higher than every version that this node has seen.
    pub(crate) fn stamp(&self) -> Version {
        self.observe(self.wall());
        let time = self.newest.fetch_add(1, Ordering::SeqCst) + 1;
        Version { time, incarnation: self.incarnation }
    }
}
