//! Performs an operation by sending requests to an item's copies. Any node can coordinate.

mod calls;
mod index;
mod paxos;
mod read;
mod write;

use std::sync::{Arc, PoisonError, RwLock};

pub(crate) use index::Lookup;
pub(crate) use paxos::is_expired;
use quorate_core::slowness::RoundTrips;
use quorate_core::{NodeId, State};
use quorate_dynamodb::{Error, Kind};
use tokio::sync::Mutex;

use crate::cluster::Cluster;
use crate::limits;
use crate::message::Network;
use crate::replica::Replica;

pub(crate) struct Coordinator {
    pub(crate) me: NodeId,
    pub(crate) cluster: Arc<dyn Cluster>,
    pub(crate) replica: Arc<Replica>,
    network: Arc<dyn Network>,
    item_locks: Vec<Mutex<()>>,
    round_trips: RwLock<Arc<RoundTrips>>,
}

impl Coordinator {
    pub(crate) fn new(
        cluster: Arc<dyn Cluster>,
        network: Arc<dyn Network>,
        replica: Arc<Replica>,
    ) -> Arc<Self> {
        let item_locks = (0..limits::ITEM_LOCKS).map(|_| Mutex::new(())).collect();
        let round_trips = RwLock::new(Arc::new(cluster.round_trips()));
        Arc::new(Self { me: replica.store.me, cluster, replica, network, item_locks, round_trips })
    }

    /// Keeps the distances between the nodes up to date, so that no request has to collect them.
    pub(crate) async fn follow_round_trips(self: Arc<Self>) {
        loop {
            tokio::time::sleep(limits::PEER_LOOK).await;
            let now = Arc::new(self.cluster.round_trips());
            *self.round_trips.write().unwrap_or_else(PoisonError::into_inner) = now;
        }
    }

    fn round_trips(&self) -> Arc<RoundTrips> {
        Arc::clone(&self.round_trips.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// The cluster state that this node's copies have adopted.
    pub(crate) fn state(&self) -> Arc<State> {
        Arc::clone(&self.replica.state.borrow())
    }

    pub(crate) fn is_alive(&self, node: NodeId) -> bool {
        node == self.me || self.cluster.is_alive(node)
    }
}

/// The error of an operation that has certainly changed nothing.
fn unavailable(needed: u8, n: u8) -> Error {
    let message = format!(
        "the request needs {needed} of the item's {n} copies, but too few answered. The request \
         changed nothing: try again, and see `quorate tables status`"
    );
    Error::new(Kind::ServiceUnavailable, message)
}

/// The error for a stored value that cannot be read.
pub(crate) fn damaged(error: std::io::Error) -> Error {
    Error::new(Kind::InternalServerError, format!("{error}: overwrite or delete the item"))
}
