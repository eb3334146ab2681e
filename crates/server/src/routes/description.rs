//! The OpenAPI description of the API, written by hand. Tests compare it with the routes, their
//! requests and their answers.

use axum::Router;
use axum::http::header;
use axum::routing::get;

use crate::context::Api;

/// The description.
const OPENAPI: &str = include_str!("openapi.json");

/// The route.
pub(super) fn routes() -> Router<Api> {
    Router::new().route(
        "/api/openapi.json",
        get(async || ([(header::CONTENT_TYPE, "application/json")], OPENAPI)),
    )
}

#[cfg(test)]
mod tests;
