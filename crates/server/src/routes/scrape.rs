//! Routes for metrics, and the time when Prometheus last read them.

use std::sync::atomic::{AtomicU64, Ordering};

use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use quorate_agent::node::wall_millis;
use quorate_core::state::WallMillis;
use serde_json::json;

use crate::context::{Api, Reply};
use crate::metrics;
use crate::traffic::traffic;
use crate::web::problem::{Problem, unavailable};

/// The time of the last request for `/metrics`. `quorate review` checks that something collects
/// them.
#[derive(Debug, Default)]
pub(crate) struct Scraped(AtomicU64);

impl Scraped {
    /// The time of the last request; `None` if there was none since this process started.
    pub(crate) fn last(&self) -> Option<WallMillis> {
        Some(self.0.load(Ordering::Relaxed)).filter(|at| *at > 0)
    }

    fn now(&self) {
        self.0.store(wall_millis(), Ordering::Relaxed);
    }
}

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
        slots: api.node.slots.report(&api.node),
        gateway: api.meter.read().await,
        events: api.node.parts.consensus.state().events.back().map_or(0, |e| e.seq),
        process: metrics::process(),
        tables: api.tables.status(),
    };
    metrics::exposition(snapshot).map_err(|e| unavailable(format!("metrics: {e}")))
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
