//! What request handlers share: the node, and ways to reach the cluster and other nodes.

mod subsystem;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::Json;
use quorate_agent::Node;
use quorate_agent::node::wall_millis;
use quorate_core::limits::LAG_POINTS_ASKED_MAX;
use quorate_core::state::{Change, WallMillis};
use quorate_core::{Answer, NodeId};
use quorate_gateway::Meter;
use quorate_link::Kind;
use serde::Deserialize;
use serde_json::Value;
pub(crate) use subsystem::{Panel, Subsystem, Subsystems};

use crate::drill::conductor::Conductor;
use crate::web::client::{Ask, ask};
use crate::web::extract;
use crate::web::problem::{Problem, refused, unavailable};

/// The state that request handlers share.
#[derive(Clone)]
pub(crate) struct Api {
    /// The node.
    pub node: Arc<Node>,
    /// The node's directory.
    pub dir: std::path::PathBuf,
    /// Conducts drills, and causes this node's failures in drills.
    pub conductor: Arc<Conductor>,
    /// Reads the gateway's metrics.
    pub meter: Meter,
    /// The time of the last request for `/metrics`.
    pub scraped: Arc<Scraped>,
    /// The subsystems.
    pub subsystems: Subsystems,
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

/// The result of a request handler.
pub(crate) type Reply = Result<Json<Value>, Problem>;

/// Longest life of a join token.
pub(crate) const TOKEN_MINUTES_MAX: u64 = 7 * 24 * 60;

/// Proposes a change of the replicated state.
///
/// # Errors
/// The reason if the change did not take effect, or may not have.
pub(crate) async fn propose(api: &Api, change: Change) -> Result<(), Problem> {
    match api.node.propose(change).await {
        Ok(Answer::Done) => Ok(()),
        Ok(Answer::Refused { because }) => Err(refused(because)),
        Err(e) => Err(unavailable(format!("{e}. {}", e.hint()))),
    }
}

/// Forwards a request to the named node. `None` if the request is for this node.
pub(crate) async fn forward(
    api: &Api,
    node: Option<NodeId>,
    path: &str,
    body: Value,
) -> Option<Reply> {
    let node = node.filter(|n| *n != api.node.parts.me)?;
    Some(send(api, node, Ask::post(path, body)).await)
}

/// Fails if the cluster has no node of this name.
pub(crate) fn check_member(api: &Api, node: NodeId) -> Result<(), Problem> {
    if api.node.parts.consensus.state().nodes.contains_key(&node) {
        return Ok(());
    }
    Err(refused(format!("there is no node {node}")))
}

/// Sends a request to another node and returns its answer.
pub(crate) async fn send(api: &Api, node: NodeId, request: Ask) -> Reply {
    check_member(api, node)?;
    let answered = async {
        let stream = api.node.parts.links.dial(node, Kind::Control).await?;
        ask(stream, request).await
    };
    match answered.await {
        Ok((status, value)) if status.is_success() => Ok(Json(value)),
        Ok((status, value)) => {
            let text = value["error"].as_str().unwrap_or("no reason given").to_owned();
            Err(Problem(status, text))
        }
        Err(e) => Err(unavailable(format!("cannot reach {node}: {e:#}"))),
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NodeQuery {
    #[serde(default, deserialize_with = "extract::optional_node")]
    pub(crate) node: Option<NodeId>,
}

pub(crate) fn default_minutes() -> u64 {
    10
}

pub(crate) fn default_points() -> usize {
    LAG_POINTS_ASKED_MAX
}
