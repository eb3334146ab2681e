//! Counts and logs the waits of consensus that ended without an answer.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use quorate_core::NodeId;
use tokio::time::Instant;

use crate::limits;

/// What a node waited for in vain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Timeout {
    /// A stream to a peer.
    Dial,
    /// A peer's answer, such as to an append or a vote.
    Request,
    /// A majority for a change or a read.
    Majority,
    /// A message of a leader, so that the node campaigned.
    Election,
}

impl Timeout {
    const ALL: [Self; 4] = [Self::Dial, Self::Request, Self::Majority, Self::Election];

    /// The label in metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Dial => "dial",
            Self::Request => "request",
            Self::Majority => "majority",
            Self::Election => "election",
        }
    }
}

/// The timeouts since the node started.
#[derive(Default)]
pub(crate) struct Timeouts([Counter; Timeout::ALL.len()]);

#[derive(Default)]
struct Counter {
    total: AtomicU64,
    logged: Mutex<Option<Instant>>,
}

impl Timeouts {
    pub(crate) fn note(&self, kind: Timeout, peer: Option<NodeId>, waited: Duration) {
        let counter = &self.0[kind as usize];
        let total = counter.total.fetch_add(1, Ordering::Relaxed) + 1;
        let mut logged = counter.logged.lock().unwrap_or_else(PoisonError::into_inner);
        if logged.is_some_and(|at| at.elapsed() < limits::TIMEOUT_LOG_EVERY) {
            return;
        }
        *logged = Some(Instant::now());
        drop(logged);
        let text = match kind {
            Timeout::Dial => "a Raft request timed out while dialling",
            Timeout::Request => "a Raft request timed out",
            Timeout::Majority => "a Raft request timed out without a majority",
            Timeout::Election => "no coordinator is heard: this node campaigns",
        };
        let peer = peer.map(tracing::field::display);
        tracing::info!(peer, waited_ms = waited.as_millis() as u64, total, "{text}");
    }

    pub(crate) fn totals(&self) -> Vec<(Timeout, u64)> {
        let total = |kind| (kind, self.0[kind as usize].total.load(Ordering::Relaxed));
        Timeout::ALL.map(total).to_vec()
    }
}
