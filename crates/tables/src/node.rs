//! Assembles a node from its replica, coordinator, background tasks and HTTP service.

use std::io;
use std::path::Path;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use quorate_core::NodeId;
use tokio::task::JoinSet;

use crate::api::Service;
use crate::cluster::Cluster;
use crate::coordinator::Coordinator;
use crate::engine::{Engine, Fjall, blocking};
use crate::message::{Envelope, Network, Reply, Request, Responder};
use crate::replica::Replica;
use crate::status::Status;
use crate::transport::{self, Dial, Stream, Transport};
use crate::upkeep::{Upkeep, register};

/// The quorum tables of one node. Dropping the `Node` ends its background tasks.
pub struct Node {
    pub(crate) upkeep: Arc<Upkeep>,
    pub(crate) service: Arc<Service>,
    _tasks: JoinSet<()>,
}

impl Node {
    /// Opens or creates the store in `dir`, and registers it with consensus. Use a dedicated
    /// runtime: reads block its threads while they wait for the disk.
    ///
    /// # Errors
    /// If the store cannot be opened, or no majority answers. Try again.
    pub async fn open(
        me: NodeId,
        dir: &Path,
        cluster: Arc<dyn Cluster>,
        dial: Arc<dyn Dial>,
    ) -> io::Result<Self> {
        // Opening the engine takes seconds, which are wasted without a majority.
        cluster.read().await.map_err(|rejection| io::Error::other(rejection.to_string()))?;
        let engine = Arc::new(blocking(|| Fjall::open(dir))?);
        let network = Arc::new(Transport::new(Arc::clone(&cluster), dial));
        Self::start(me, engine, cluster, network).await
    }

    pub(crate) async fn start(
        me: NodeId,
        engine: Arc<dyn Engine>,
        cluster: Arc<dyn Cluster>,
        network: Arc<dyn Network>,
    ) -> io::Result<Self> {
        let state = register(me, &*engine, &*cluster).await?;
        let disk = state.tables.disks.get(&me).copied();
        let disk = disk.ok_or_else(|| io::Error::other("this node is not in the cluster"))?;
        let replica = Replica::open(me, disk.incarnation, engine, Arc::clone(&cluster), state)?;
        let upkeep = Upkeep::new(Coordinator::new(cluster, network, replica));
        upkeep.collect_reports().await;
        Ok(Self { service: Service::new(Arc::clone(&upkeep)), _tasks: upkeep.start(), upkeep })
    }

    /// Answers another node until its stream ends.
    pub fn serve_node(&self, stream: Box<dyn Stream>) -> BoxFuture<'_, io::Error> {
        Box::pin(async {
            let Err(error) = transport::serve(stream, |request, to| self.handle(request, to)).await;
            error
        })
    }

    /// Answers an application's HTTP requests until its connection ends.
    pub fn serve_client(&self, stream: Box<dyn Stream>) -> BoxFuture<'static, ()> {
        Box::pin(Arc::clone(&self.service).serve(stream))
    }

    /// The state of all tables and nodes, at most a second old.
    pub fn status(&self) -> Status {
        self.upkeep.status()
    }

    /// Sets the address for applications in this node's report, or why the node cannot listen.
    pub fn set_port(&self, port: Option<Result<String, String>>) {
        self.upkeep.set_port(port);
    }

    pub(crate) fn handle(&self, envelope: Arc<Envelope>, responder: Responder) {
        match &envelope.request {
            Request::Report => responder.send(Reply::Report(Box::new(self.upkeep.report()))),
            Request::Change { key, change } => {
                let (node, key, change) =
                    (Arc::clone(&self.upkeep.node), key.clone(), change.clone());
                tokio::spawn(async move {
                    node.replica.reaches(envelope.layout).await;
                    responder.send(Reply::Changed(Box::new(node.agree(&key, &change).await)));
                });
            }
            _ => self.upkeep.node.replica.handle(envelope, responder),
        }
    }
}
