//! Routes for metrics.

use quorate_api::traffic::{Metrics, MetricsJson, Pools};

use crate::context::{Api, Reply, Routes};
use crate::metrics;
use crate::subsystems::database;
use crate::traffic::traffic;
use crate::web::problem::{Problem, unavailable};

/// The routes.
pub(super) fn routes() -> Routes {
    Routes::default()
        .on::<MetricsJson>(metrics_text)
        .on::<Pools>(pools)
        .text::<Metrics>(metrics::CONTENT_TYPE, |api, accept| Box::pin(metrics(api, accept)))
}

async fn counters(api: &Api) -> Result<quorate_gateway::Metrics, Problem> {
    api.meter.read().await.map_err(|error| unavailable(error.to_string()))
}

/// All metrics as text, for a client that sent this header `Accept`.
async fn exposition(api: &Api, accept: &str) -> Result<String, Problem> {
    let postgres = Box::pin(database::families(api)).await;
    let snapshot = metrics::Snapshot {
        raft_timeouts: api.node.parts.consensus.timeouts(),
        status: api.agent.status(),
        gateway: counters(api).await?,
        events: api.node.parts.consensus.state().events.back().map_or(0, |e| e.seq),
        process: metrics::process(),
    };
    let failed = |error| unavailable(format!("metrics: {error}"));
    let text = metrics::exposition(&snapshot, |status, out| {
        api.subsystems.iter().try_for_each(|s| s.metrics(status, out))?;
        database::encode(&postgres, out)
    });
    let mut text = text.map_err(failed)?;
    if accept.contains("application/openmetrics-text") {
        text += &metrics::former_names(&snapshot.gateway).map_err(failed)?;
    }
    Ok(text)
}

async fn metrics(api: Api, accept: String) -> Reply<Metrics> {
    api.scraped.now();
    exposition(&api, &accept).await
}

/// The same text as JSON, for the command line.
async fn metrics_text(api: Api, (): ()) -> Reply<MetricsJson> {
    exposition(&api, "").await
}

/// Server connections of this node's gateway.
async fn pools(api: Api, (): ()) -> Reply<Pools> {
    let document = api.node.parts.consensus.state().document();
    Ok(traffic(&counters(&api).await?, &document, Vec::new()))
}
