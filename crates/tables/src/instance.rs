//! Assembles the replica, coordinator, background tasks and HTTP service over one open engine.

use std::io;
use std::sync::Arc;

use quorate_core::NodeId;
use tokio::task::JoinSet;

use crate::api::Service;
use crate::cluster::Cluster;
use crate::coordinator::Coordinator;
use crate::engine::Engine;
use crate::message::{Envelope, Network, Reply, Request, Responder};
use crate::replica::Replica;
use crate::upkeep::{Upkeep, register};

/// One incarnation of a node. Dropping the `Instance` ends its background tasks.
pub(crate) struct Instance {
    pub(crate) upkeep: Arc<Upkeep>,
    pub(crate) service: Arc<Service>,
    _tasks: JoinSet<()>,
}

impl Instance {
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

    pub(crate) fn handle(&self, envelope: Arc<Envelope>, responder: Responder) {
        match &envelope.request {
            Request::Report => responder.send(Reply::Report(Box::new(self.upkeep.report()))),
            Request::Backfills => responder.send(Reply::Backfills(self.upkeep.built())),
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
