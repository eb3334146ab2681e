//! Routes for replication slots. Any node takes the request and forwards it to the node with the
//! slots.

use axum::extract::State;
use axum::routing::{get, post};
use axum::{Json, Router};
use quorate_agent::node::wall_millis;
use quorate_agent::slots;
use quorate_api::slots::SlotsReport;
use quorate_core::NodeId;
use serde::Deserialize;
use serde_json::json;

use crate::context::{Api, NodeQuery, Reply, default_minutes, default_points, forward, send};
use crate::web::client::Ask;
use crate::web::extract::{self, Body, Params};
use crate::web::problem::{Problem, refused, unavailable};

/// The routes.
pub(crate) fn routes() -> Router<Api> {
    Router::new()
        .route("/api/slots", get(list))
        .route("/api/slots/drop", post(drop_slot))
        .route("/api/slots/ack", post(acknowledge))
        .route("/api/slots/lag", get(lag))
}

/// The named node, by default the writer.
fn node_or_writer(api: &Api, node: Option<NodeId>) -> Result<NodeId, Problem> {
    node.or_else(|| api.node.status().writer)
        .ok_or_else(|| unavailable("there is no writer now: try again, or name a node (--node)"))
}

/// The writer's slots, as reported by the writer's node.
///
/// # Errors
/// When there is no writer, or its node does not answer.
pub(crate) async fn of_writer(api: &Api) -> Result<SlotsReport, Problem> {
    let node = node_or_writer(api, None)?;
    if node == api.node.parts.me {
        return Ok(api.node.slots.report(&api.node));
    }
    let Json(value) = send(api, node, Ask::get(format!("/api/slots?node={node}"))).await?;
    serde_json::from_value(value)
        .map_err(|e| unavailable(format!("cannot read the slots of {node}: {e}")))
}

async fn list(State(api): State<Api>, Params(ask): Params<NodeQuery>) -> Reply {
    let node = node_or_writer(&api, ask.node)?;
    if node != api.node.parts.me {
        return send(&api, node, Ask::get(format!("/api/slots?node={node}"))).await;
    }
    if api.node.parts.database.is_none() {
        return Err(refused(format!("{node} is a witness: it has no slots")));
    }
    Ok(Json(json!(api.node.slots.report(&api.node))))
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(serde::Serialize))]
#[serde(deny_unknown_fields)]
pub(crate) struct SlotLagAsk {
    name: String,
    #[serde(default = "default_minutes")]
    minutes: u64,
    #[serde(default = "default_points")]
    points: usize,
    #[serde(
        default,
        deserialize_with = "extract::optional_node",
        skip_serializing_if = "Option::is_none"
    )]
    node: Option<NodeId>,
}

/// The lag history of an adopted slot's consumer. Each node has the history of its time as the
/// writer.
async fn lag(State(api): State<Api>, Params(ask): Params<SlotLagAsk>) -> Reply {
    let node = node_or_writer(&api, ask.node)?;
    let SlotLagAsk { name, minutes, points, .. } = ask;
    let document = api.node.parts.consensus.state().document();
    if !document.slots.contains_key(&name) {
        return Err(refused(format!(
            "nobody has adopted slot {name}, so Quorate does not record its consumer's \
             replication lag"
        )));
    }
    if node != api.node.parts.me {
        let asked = format!("name={name}&minutes={minutes}&points={points}&node={node}");
        let path = format!("/api/slots/lag?{asked}");
        return send(&api, node, Ask::get(path)).await;
    }
    let from = wall_millis().saturating_sub(minutes.saturating_mul(60_000));
    let points = api.node.slots.history(&name, from, points);
    Ok(Json(json!({ "node": node, "name": name, "points": points })))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SlotAsk {
    name: String,
    #[serde(default, deserialize_with = "extract::optional_node")]
    node: Option<NodeId>,
}

async fn drop_slot(State(api): State<Api>, Body(ask): Body<SlotAsk>) -> Reply {
    let node = node_or_writer(&api, ask.node)?;
    let body = json!({ "name": ask.name, "node": node });
    if let Some(reply) = forward(&api, Some(node), "/api/slots/drop", body).await {
        return reply;
    }
    let text = slots::drop_by_person(&api.node, &ask.name).await.map_err(refused)?;
    Ok(Json(json!({ "node": node, "text": text })))
}

async fn acknowledge(State(api): State<Api>, Body(ask): Body<SlotAsk>) -> Reply {
    // Only the writer's node knows whether the old slot still exists.
    let node = node_or_writer(&api, ask.node)?;
    let body = json!({ "name": ask.name, "node": node });
    if let Some(reply) = forward(&api, Some(node), "/api/slots/ack", body).await {
        return reply;
    }
    slots::acknowledge(&api.node, &ask.name).await.map_err(refused)?;
    Ok(Json(json!({ "slot": ask.name })))
}
