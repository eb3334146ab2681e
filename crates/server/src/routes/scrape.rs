//! Routes for metrics.

use std::sync::Arc;

use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use serde_json::json;

use crate::context::{Api, Reply};
use crate::metrics;
use crate::traffic::traffic;
use crate::web::problem::{Problem, unavailable};

/// The routes.
pub(super) fn routes() -> Router<Api> {
    Router::new()
        .route("/api/metrics", get(metrics_text))
        .route("/api/pools", get(pools))
        .route("/metrics", get(metrics))
}

/// All metrics as text.
async fn exposition(api: &Api) -> Result<String, Problem> {
    let snapshot = metrics::Snapshot {
        status: api.node.status(),
        gateway: api.meter.read().await,
        events: api.node.parts.consensus.state().events.back().map_or(0, |e| e.seq),
        process: metrics::process(),
    };
    let subsystems = Arc::clone(&api.subsystems);
    metrics::exposition(snapshot, move |status, out| {
        subsystems.iter().try_for_each(|s| s.metrics(status, out))
    })
    .map_err(|e| unavailable(format!("metrics: {e}")))
}

async fn metrics(State(api): State<Api>) -> Response {
    api.scraped.now();
    match exposition(&api).await {
        Ok(text) => ([(header::CONTENT_TYPE, metrics::CONTENT_TYPE)], text).into_response(),
        Err(problem) => problem.into_response(),
    }
}

/// The same text as JSON, for the command line.
async fn metrics_text(State(api): State<Api>) -> Reply {
    exposition(&api).await.map(|text| Json(json!(text)))
}

/// Server connections of this node's gateway.
async fn pools(State(api): State<Api>) -> Reply {
    let document = api.node.parts.consensus.state().document();
    Ok(Json(json!(traffic(&api.meter.read().await, &document, Vec::new()))))
}
