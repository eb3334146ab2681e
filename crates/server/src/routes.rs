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
mod scrape;
mod settings;
mod validation;

use std::sync::Arc;

use axum::Router;
use axum::http::{Method, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use quorate_link::LinkStream;

use crate::context::Api;
use crate::web::problem::Problem;

/// All routes: those of the cluster, of its subsystems, and of the web page.
pub(crate) fn router(api: Api, page: Router<Api>) -> Router {
    let of_subsystems = api.subsystems.iter().map(|subsystem| Arc::clone(subsystem).routes());
    of_subsystems
        .fold(page, Router::merge)
        .merge(cluster::routes())
        .merge(address::routes())
        .merge(alerts::routes())
        .merge(description::routes())
        .merge(documents::routes())
        .merge(drills::routes())
        .merge(scrape::routes())
        .merge(validation::routes())
        .fallback(not_found)
        .method_not_allowed_fallback(method_not_allowed)
        .with_state(api)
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
