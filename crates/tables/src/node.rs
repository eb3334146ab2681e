//! The quorum tables of one node, as the rest of Quorate sees them.

use std::io;
use std::path::Path;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use quorate_api::tables::Status;
use quorate_core::NodeId;
use quorate_core::tables::Table;
use quorate_dynamodb::Item;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::api;
use crate::cluster::Cluster;
use crate::instance::Instance;
use crate::message::Network;
use crate::recovery::Recovery;
use crate::transport::{self, Dial, Stream, Transport};

/// The quorum tables of one node. Dropping the `Node` ends its background tasks.
///
/// When its store fails, the node opens the store again by itself. Connections stay open.
pub struct Node {
    current: watch::Receiver<Arc<Instance>>,
    _recovery: JoinSet<()>,
}

impl Node {
    /// Opens or creates the store in `dir`, and registers it with consensus. Sets a damaged store
    /// aside if other nodes have its items. Use a dedicated runtime: reads block its threads while
    /// they wait for the disk.
    ///
    /// # Errors
    /// If the store cannot be opened, or no majority answers. Try again.
    pub async fn open(
        me: NodeId,
        dir: &Path,
        cluster: Arc<dyn Cluster>,
        dial: Arc<dyn Dial>,
    ) -> io::Result<Self> {
        let network = Arc::new(Transport::new(Arc::clone(&cluster), dial));
        Self::open_on(me, dir, cluster, network).await
    }

    pub(crate) async fn open_on(
        me: NodeId,
        dir: &Path,
        cluster: Arc<dyn Cluster>,
        network: Arc<dyn Network>,
    ) -> io::Result<Self> {
        let recovery = Recovery { me, dir: dir.to_owned(), cluster, network };
        let (instance, directory) = recovery.open().await?;
        let (publish, current) = watch::channel(Arc::new(instance));
        let mut tasks = JoinSet::new();
        tasks.spawn(quorate_tasks::supervised(
            "tables-recovery",
            recovery.keep_open(directory, publish),
        ));
        Ok(Self { current, _recovery: tasks })
    }

    /// Answers another node until its stream ends.
    pub fn serve_node(&self, stream: Box<dyn Stream>) -> BoxFuture<'_, io::Error> {
        Box::pin(async {
            let handle = |request, to| self.instance().handle(request, to);
            let Err(error) = transport::serve(stream, handle).await;
            error
        })
    }

    /// Answers an application's HTTP requests until its connection ends.
    pub fn serve_client(&self, stream: Box<dyn Stream>) -> BoxFuture<'static, ()> {
        let current = self.current.clone();
        Box::pin(api::serve(stream, move || Arc::clone(&current.borrow().service)))
    }

    /// Makes [`Self::status`] include every change that consensus has committed, if it answers.
    pub async fn refresh(&self) {
        let service = Arc::clone(&self.instance().service);
        service.refresh().await;
    }

    /// The state of all tables and nodes, at most a second old.
    pub fn status(&self) -> Status {
        self.instance().upkeep.status()
    }

    /// Reads a page of items with all their confirmed writes, each as its concurrent values. Also
    /// returns the next position, unless the table ends. The first position is empty.
    ///
    /// # Errors
    /// If too few copies answer for [`limits::TRANSFER_PAGE_WITHIN`](crate::limits).
    pub async fn export(
        &self,
        table: &Table,
        from: Vec<u8>,
    ) -> Result<(Vec<Vec<Item>>, Option<Vec<u8>>), String> {
        let service = Arc::clone(&self.instance().service);
        service.export(table, from).await.map_err(|error| error.message)
    }

    /// Stores exported items in a table that applications have not used yet.
    ///
    /// # Errors
    /// As for [`Self::export`].
    pub async fn import(&self, table: &Table, rows: Vec<Vec<Item>>) -> Result<(), String> {
        let service = Arc::clone(&self.instance().service);
        service.import(table, rows).await.map_err(|error| error.message)
    }

    /// Sets the address for applications in this node's report, or why the node cannot listen.
    pub fn set_port(&self, port: Option<Result<String, String>>) {
        // No successor can take over the old port while the instance is borrowed.
        self.current.borrow().upkeep.set_port(port);
    }

    pub(crate) fn instance(&self) -> Arc<Instance> {
        Arc::clone(&self.current.borrow())
    }
}
