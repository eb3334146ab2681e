//! What request handlers share: the node, and ways to reach the cluster and other nodes.

mod nodes;
mod routes;
mod subsystem;
mod writer;

use std::any::{Any, type_name};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub(crate) use nodes::Nodes;
use quorate_agent::node::wall_millis;
use quorate_agent::{Agent, Node};
use quorate_api::Endpoint;
use quorate_api::unlogged::UnloggedTables;
use quorate_core::state::{Change, WallMillis};
use quorate_core::{Answer, NodeId};
use quorate_gateway::{Door, Meter};
pub(crate) use routes::Routes;
pub(crate) use subsystem::{Panel, RemoteCall, Subsystem, Subsystems};
pub(crate) use writer::{LocalWriter, Writer, find_writer, on_writer, writer_name};

use crate::drill::conductor::Conductor;
use crate::memo::Memo;
use crate::web::client::ask_node;
use crate::web::problem::{Problem, refused, unavailable};

/// The state that request handlers share.
#[derive(Clone)]
pub(crate) struct Api {
    /// The node.
    pub node: Arc<Node>,
    /// Its features, and the cluster's status.
    pub agent: Arc<Agent>,
    /// The node's directory, and its `quorate.toml` as it was at the start.
    pub config: Arc<crate::config::Config>,
    /// The file of `quorate start --document`.
    pub document_file: Option<Arc<DocumentFile>>,
    /// Conducts drills, and causes this node's failures in drills.
    pub conductor: Arc<Conductor>,
    /// Reads the gateway's metrics.
    pub meter: Meter,
    /// Lists and disconnects the gateway's clients.
    pub door: Door,
    /// The time of the last request for `/metrics`.
    pub scraped: Arc<Scraped>,
    /// The last search for unlogged tables on the local server.
    pub unlogged: Arc<Memo<UnloggedTables>>,
    /// The same for extensions in C.
    pub extensions: Arc<Memo<quorate_advisor::review::Extensions>>,
    /// The subsystems.
    pub subsystems: Subsystems,
}

/// A file with the cluster document.
#[derive(Debug)]
pub(crate) struct DocumentFile {
    pub path: std::path::PathBuf,
    /// Whether the cluster follows it. Otherwise it gives only the first document.
    pub is_kept: bool,
}

impl Api {
    /// The subsystem of this type, for its own handlers.
    pub(crate) fn subsystem<S: Subsystem>(&self) -> Result<&S, Problem> {
        let found = self.subsystems.iter().find_map(|s| (&**s as &dyn Any).downcast_ref());
        found.ok_or_else(|| unavailable(format!("{} does not run on this node", type_name::<S>())))
    }
}

/// The time of the last request for `/metrics`. `quorate review` checks that something collects
/// them.
#[derive(Debug, Default)]
pub(crate) struct Scraped(AtomicU64);

impl Scraped {
    /// The time of the last request; `None` if there was none since this process started.
    pub(crate) fn last(&self) -> Option<WallMillis> {
        Some(self.0.load(Ordering::Relaxed)).filter(|at| *at > 0)
    }

    /// Records a request.
    pub(crate) fn now(&self) {
        self.0.store(wall_millis(), Ordering::Relaxed);
    }
}

/// The result of an endpoint's handler.
pub(crate) type Reply<E> = Result<<E as Endpoint>::Response, Problem>;

/// Proposes a change of the replicated state.
///
/// # Errors
/// The reason if the change did not take effect, or may not have.
pub(crate) async fn propose(api: &Api, change: Change) -> Result<(), Problem> {
    propose_on(&api.node, change).await
}

/// The same outside of a request.
pub(crate) async fn propose_on(node: &Node, change: Change) -> Result<(), Problem> {
    match node.propose(change).await {
        Ok(Answer::Done) => Ok(()),
        Ok(Answer::Refused { because }) => Err(refused(because)),
        Err(e) => Err(unavailable(format!("{e}. {}", e.hint()))),
    }
}

/// Fails if the cluster has no node of this name.
pub(crate) fn check_member(api: &Api, node: NodeId) -> Result<(), Problem> {
    if api.node.parts.consensus.state().nodes.contains_key(&node) {
        return Ok(());
    }
    Err(refused(format!("there is no node {node}")))
}

/// Forwards a request to the named node. `None` if the request is for this node.
pub(crate) async fn forward<E: Endpoint>(
    api: &Api,
    node: Option<NodeId>,
    request: &E::Request,
) -> Option<Reply<E>> {
    let node = node.filter(|n| *n != api.node.parts.me)?;
    Some(send::<E>(api, node, request).await)
}

/// Sends a request to another node and returns its answer.
pub(crate) async fn send<E: Endpoint>(api: &Api, node: NodeId, request: &E::Request) -> Reply<E> {
    check_member(api, node)?;
    let answered = ask_node::<E>(&api.node, node, request).await;
    answered.map_err(|e| unavailable(format!("cannot reach {node}: {e:#}")))?
}

/// The error of a request that needs a writer. In a cluster that does not lead, none will come.
pub(crate) fn no_writer(api: &Api, text: &str) -> Problem {
    api.node.parts.consensus.state().check_leads().map_or_else(refused, |()| unavailable(text))
}
