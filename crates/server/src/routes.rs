//! The HTTP API: the same routes on the control socket, the web port and links between nodes.
//!
//! GET requests need no token. On the web port, POST requests need the node's admin token
//! (`page::guard`). The operating system guards the control socket, and certificates guard links.
//! `routes/openapi.json` describes each route, and tests compare the two.

mod address;
mod alerts;
pub(crate) mod cluster;
mod description;
mod documents;
pub(crate) mod drills;
pub(crate) mod scrape;
mod settings;
mod validation;

use std::sync::Arc;

use axum::Router;
use axum::http::{Method, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use quorate_agent::Node;
use quorate_gateway::Meter;
use quorate_link::LinkStream;

use crate::context::Api;
use crate::drill::conductor::Conductor;
use crate::page::{self, Live};
use crate::subsystems::tables::Tables;
use crate::subsystems::{backups, regions, slots, tables};
use crate::web::problem::Problem;

/// All routes.
pub(crate) fn router(
    node: Arc<Node>,
    conductor: Arc<Conductor>,
    meter: Meter,
    tables: Arc<Tables>,
) -> Router {
    let live: Arc<Live> = Arc::default();
    tokio::spawn(page::trend::keep(meter.clone(), Arc::clone(&live.trend)));
    Router::new()
        .merge(cluster::routes())
        .merge(address::routes())
        .merge(alerts::routes())
        .merge(backups::routes::routes())
        .merge(description::routes())
        .merge(documents::routes())
        .merge(drills::routes())
        .merge(regions::routes::routes())
        .merge(scrape::routes())
        .merge(slots::routes::routes())
        .merge(tables::routes::routes())
        .merge(validation::routes())
        .merge(page::routes())
        .fallback(not_found)
        .method_not_allowed_fallback(method_not_allowed)
        .with_state(Api { node, conductor, meter, live, scraped: Arc::default(), tables })
}

/// Serves the routes on one stream.
pub(crate) async fn serve_stream(router: Router, stream: LinkStream) {
    let service = TowerToHyperService::new(router);
    let served = hyper::server::conn::http1::Builder::new()
        .serve_connection(TokioIo::new(stream), service)
        .await;
    if let Err(e) = served {
        tracing::debug!(error = %e, "a control stream ended");
    }
}

async fn not_found(uri: Uri) -> Problem {
    let text = format!("there is no route {}: /api/openapi.json lists all routes", uri.path());
    Problem(StatusCode::NOT_FOUND, text)
}

async fn method_not_allowed(method: Method, uri: Uri) -> Problem {
    let text = format!("{} does not take {method}: the header `allow` lists methods", uri.path());
    Problem(StatusCode::METHOD_NOT_ALLOWED, text)
}

#[cfg(test)]
mod tests;
