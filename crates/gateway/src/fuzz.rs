//! A gateway without threads and sockets, for `tools/fuzz`. Its clients are pipes in memory.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use crate::listener::gateway;
use crate::net::buffered_socket::Io;
use crate::net::tls::TlsSource;
use crate::stream::BoxStream;
use crate::worker::shared::Shared;
use crate::worker::thread::Worker;
use crate::world::World;

/// One thread of a gateway, run on the caller's thread.
pub struct Rig {
    shared: Arc<Shared>,
    worker: Rc<Worker>,
}

impl Rig {
    /// Starts it. Must be called within a `LocalSet`.
    pub fn new(world: Arc<dyn World>) -> Self {
        let shared = Shared::new(world, Arc::new(TlsSource::default()));
        let inbox = shared.join();
        let worker = gateway::begin(&shared, 0, inbox);
        Self { shared, worker }
    }

    /// Serves a client from its connection to its end.
    pub async fn visit(&self, client: BoxStream, address: SocketAddr) {
        let (worker, shared) = (Rc::clone(&self.worker), Arc::clone(&self.shared));
        Box::pin(gateway::client(
            worker,
            shared,
            Io::Far(client),
            (address, crate::listener::startup::Entrance::Port(None)),
            None,
        ))
        .await;
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        // Idle connections keep their pool alive. A gateway lives as long as its process, but a rig
        // does not.
        for pool in self.worker.accounts().iter().flat_map(|account| account.pools()) {
            pool.retire(|_| false);
        }
    }
}
