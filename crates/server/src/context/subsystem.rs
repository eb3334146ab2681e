//! The one way in which a subsystem joins a node.

use std::any::Any;
use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use maud::Html;
use quorate_api::status::ClusterStatus;
use quorate_core::NodeId;
use quorate_core::document::Document;
use quorate_core::finding::Finding;
use quorate_gateway::Door;
use quorate_link::{Incoming, LinkStream};
use tokio::time::Instant;

use super::{Api, Routes};
use crate::exposition::Out;
use crate::web::problem::Problem;

/// A part of Quorate that a cluster may use or not. `subsystems::all` lists them.
///
/// The first five methods have no defaults, so a subsystem that forgets one does not compile.
pub(crate) trait Subsystem: Any + Send + Sync {
    /// Starts its background tasks, each with `quorate_tasks::spawn`.
    fn start(self: Arc<Self>);

    /// Its routes. They need no node, so that tests can describe them. A handler finds the running
    /// subsystem with [`Api::subsystem`].
    fn routes() -> Routes
    where
        Self: Sized;

    /// Its problems that `quorate_core::findings` cannot derive from the replicated state and the
    /// nodes' statuses. They travel in this node's heartbeats. Must not block.
    fn findings(&self) -> Vec<Finding>;

    /// Writes its metrics.
    fn metrics(&self, status: &ClusterStatus, out: &mut Out<'_>) -> fmt::Result;

    /// Its part of the web page. `None` while the cluster does not use it.
    fn panel<'a>(&'a self, api: &'a Api, status: &'a ClusterStatus)
    -> BoxFuture<'a, Option<Panel>>;

    /// Checks a new cluster document before it is proposed. Returns notes for the operator.
    fn check_document<'a>(
        &'a self,
        _api: &'a Api,
        _before: &'a Document,
        _after: &'a Document,
    ) -> BoxFuture<'a, Result<Vec<String>, Problem>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Waits until it no longer needs a node that leaves the cluster.
    fn release_node(
        &self,
        _node: NodeId,
        _deadline: Instant,
    ) -> BoxFuture<'_, Result<(), Problem>> {
        Box::pin(async { Ok(()) })
    }

    /// Serves a stream from another node. Returns the stream if it is of another subsystem's kind.
    fn serve_stream(&self, incoming: Incoming) -> Option<Incoming> {
        Some(incoming)
    }

    /// Answers a call from another cluster, and returns soon. Returns the call if it is for another
    /// subsystem.
    fn serve_call(&self, call: RemoteCall) -> BoxFuture<'_, Option<RemoteCall>> {
        Box::pin(async { Some(call) })
    }
}

/// The first message of a host without a certificate. Anybody can send one.
pub(crate) struct RemoteCall {
    /// The message, which must prove who has sent it.
    pub message: serde_json::Value,
    /// Its stream.
    pub stream: LinkStream,
    /// Gives the gateway a client that the caller has authenticated.
    pub door: Door,
}

/// All subsystems of a node.
pub(crate) type Subsystems = Arc<[Arc<dyn Subsystem>]>;

/// A subsystem's part of the web page.
#[derive(Debug, Clone)]
pub(crate) struct Panel {
    /// The area of its findings, and its name in the page's addresses.
    pub area: &'static str,
    /// The heading.
    pub title: &'static str,
    /// Its state in one line, for the overview. Parts between backticks are shown as code.
    pub line: String,
    /// Everything else.
    pub details: Html,
}
