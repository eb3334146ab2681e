//! Routes for quorum tables. Applications use another port, with DynamoDB's protocol.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use quorate_core::NodeId;
use quorate_core::state::Change;
use quorate_core::tables::TablesChange;
use quorate_tables::Cluster as _;
use serde::Deserialize;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::Tables;
use crate::context::{Api, Reply, propose};
use crate::random::random_hex;
use crate::web::extract::Body;
use crate::web::problem::{Problem, refused, unavailable};

/// Pause between checks of whether a leaving node still keeps copies.
const DRAIN_LOOK: std::time::Duration = std::time::Duration::from_millis(200);

/// The routes.
pub(crate) fn routes() -> Router<Api> {
    Router::new()
        .route("/api/tables", get(status))
        .route(
            "/api/tables/on",
            post(async |State(api), Extension(tables)| serve(&api, tables, true).await),
        )
        .route(
            "/api/tables/off",
            post(async |State(api), Extension(tables)| serve(&api, tables, false).await),
        )
        .route("/api/tables/key/create", post(create_key))
        .route("/api/tables/key/revoke", post(revoke_key))
}

async fn status(Extension(tables): Extension<Arc<Tables>>) -> Reply {
    Ok(Json(json!(tables.status().unwrap_or_default())))
}

async fn change(api: &Api, change: TablesChange) -> Result<(), Problem> {
    propose(api, Change::Tables { change }).await
}

async fn serve(api: &Api, tables: Arc<Tables>, on: bool) -> Reply {
    let state = tables.read().await.map_err(|why| unavailable(why.to_string()))?;
    if state.tables.serving != on {
        change(api, TablesChange::Serve { on }).await?;
    }
    Ok(Json(json!({ "serving": on })))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct KeyAsk {
    name: String,
}

async fn create_key(State(api): State<Api>, Body(ask): Body<KeyAsk>) -> Reply {
    let id = format!("QK{}", random_hex(9).map_err(|e| unavailable(e.to_string()))?.to_uppercase());
    change(&api, TablesChange::AddKey { id: id.clone(), name: ask.name.clone() }).await?;
    let secret = quorate_tables::secret(&api.node.parts.consensus.state(), &id);
    Ok(Json(json!({ "name": ask.name, "id": id, "secret": secret })))
}

async fn revoke_key(
    State(api): State<Api>,
    Extension(tables): Extension<Arc<Tables>>,
    Body(ask): Body<KeyAsk>,
) -> Reply {
    let state = tables.read().await.map_err(|why| unavailable(why.to_string()))?;
    let Some((id, _)) = state.tables.keys.iter().find(|(_, key)| key.name == ask.name) else {
        return Err(refused("no access key has this name: see `quorate tables status`"));
    };
    change(&api, TablesChange::RemoveKey { id: id.clone() }).await?;
    Ok(Json(json!({ "name": ask.name })))
}

/// Waits until other nodes have taken over the copies of a leaving node. Does not wait for a node
/// that is down, or for copies that no other node can take.
pub(super) async fn drain(tables: &Tables, node: NodeId, deadline: Instant) -> Result<(), Problem> {
    loop {
        let state = tables.node.parts.consensus.state();
        let (layout, keepers) = (&state.tables.layout, state.table_keepers().len());
        let mut movable = layout.ranges().filter(|range| usize::from(range.n) <= keepers);
        if !movable.any(|range| layout.place(range, node).is_some()) || !tables.is_alive(node) {
            return Ok(());
        }
        if Instant::now() >= deadline {
            let text = format!(
                "{node} is leaving the cluster, and still hands over its copies of quorum tables. \
                 See `quorate tables status`, then repeat this command"
            );
            return Err(Problem(StatusCode::GATEWAY_TIMEOUT, text));
        }
        sleep(DRAIN_LOOK).await;
    }
}
