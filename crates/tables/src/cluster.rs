//! The services that a node provides to its quorum tables.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use futures_util::future::BoxFuture;
use quorate_core::slowness::RoundTrips;
use quorate_core::tables::TablesChange;
use quorate_core::{NodeId, State};
use ring::rand::{self, SystemRandom};
use tokio::sync::watch;

/// The reason why consensus did not confirm a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Rejection {
    /// The change conflicts with the state, and had no effect.
    Refused(String),
    /// No majority answered. A change may still take effect.
    Unavailable(String),
}

impl std::fmt::Display for Rejection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (Self::Refused(because) | Self::Unavailable(because)) = self;
        f.write_str(because)
    }
}

/// Consensus, the health of other nodes, the wall clock and randomness.
pub trait Cluster: Send + Sync + 'static {
    /// This node's copy of the replicated state.
    fn watch(&self) -> watch::Receiver<Arc<State>>;

    /// The state with every change that was complete before the call.
    fn read(&self) -> BoxFuture<'_, Result<Arc<State>, Rejection>>;

    /// Changes the record of quorum tables.
    fn propose(&self, change: TablesChange) -> BoxFuture<'_, Result<(), Rejection>>;

    /// Whether this node has recently heard from `node`. The answer affects only speed, not
    /// correctness.
    fn is_alive(&self, node: NodeId) -> bool;

    /// The distances between the nodes. They too affect only speed.
    fn round_trips(&self) -> RoundTrips;

    /// Microseconds since 1970.
    fn wall(&self) -> u64 {
        SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as u64
    }

    /// A random number.
    fn random(&self) -> u64 {
        let bytes = rand::generate(&SystemRandom::new()).expect("the kernel has random numbers");
        u64::from_le_bytes(bytes.expose())
    }
}
