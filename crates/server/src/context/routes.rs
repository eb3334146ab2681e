//! Joins endpoints with their handlers. The router and the OpenAPI description both come from these
//! registrations, so neither can have a route that the other lacks.

use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::extract::{Request, State};
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use futures_util::future::BoxFuture;
use quorate_api::openapi::{self, Description, Openapi, Operation};
use quorate_api::{Endpoint, Method};
use serde::Serialize;
use serde_json::json;

use super::{Api, Reply};
use crate::web::extract;

const JSON: &str = "application/json";

/// An `async fn(Api, E::Request) -> Reply<E>`.
pub(crate) trait Handler<E: Endpoint>: Copy + Send + Sync + 'static {
    fn handle(self, api: Api, request: E::Request) -> BoxFuture<'static, Reply<E>>;
}

impl<E: Endpoint, H, F> Handler<E> for H
where
    H: Fn(Api, E::Request) -> F + Copy + Send + Sync + 'static,
    F: Future<Output = Reply<E>> + Send + 'static,
{
    fn handle(self, api: Api, request: E::Request) -> BoxFuture<'static, Reply<E>> {
        Box::pin(self(api, request))
    }
}

/// A handler without its types, so that axum's generic code is compiled only once.
type Serve = Arc<dyn Fn(Api, Request) -> BoxFuture<'static, Response> + Send + Sync>;

/// Endpoints with their handlers.
#[derive(Default)]
pub(crate) struct Routes {
    router: Router<Api>,
    operations: Vec<Operation>,
}

impl Routes {
    /// Adds an endpoint.
    pub(crate) fn on<E: Endpoint>(self, handler: impl Handler<E>) -> Self {
        self.with_encoding(JSON, to_json, handler)
    }

    /// Adds an endpoint that answers with plain text of this content type.
    pub(crate) fn text<E: Endpoint<Response = String>>(
        self,
        content_type: &'static str,
        handler: impl Handler<E>,
    ) -> Self {
        self.with_encoding(content_type, |text| text, handler)
    }

    /// Adds routes that are no endpoints, because their answers never end or they have tokens of
    /// their own.
    pub(crate) fn undescribed(self, router: Router<Api>) -> Self {
        Self { router: self.router.merge(router), ..self }
    }

    /// Adds other routes.
    pub(crate) fn merge(mut self, other: Self) -> Self {
        self.operations.extend(other.operations);
        Self { router: self.router.merge(other.router), ..self }
    }

    /// The description of these routes, and of the route that returns it.
    pub(crate) fn description(&self) -> Description {
        openapi::describe(&[&[Operation::of::<Openapi>(JSON)], &self.operations[..]].concat())
    }

    /// A router for these routes and their description.
    pub(crate) fn into_router(mut self) -> Router<Api> {
        let router = std::mem::take(&mut self.router);
        let text = Arc::new(LazyLock::new(move || to_json(self.description())));
        let describe = move || std::future::ready(([(CONTENT_TYPE, JSON)], String::clone(&text)));
        router.route(Openapi::PATH, get(describe))
    }

    fn with_encoding<E: Endpoint>(
        mut self,
        content_type: &'static str,
        encode: fn(E::Response) -> String,
        handler: impl Handler<E>,
    ) -> Self {
        let media_type = content_type.split(';').next().unwrap_or(content_type);
        self.operations.push(Operation::of::<E>(media_type));
        let serve: Serve = Arc::new(move |api, request| {
            Box::pin(async move {
                let reply = match extract::request::<E>(request).await {
                    Ok(request) => handler.handle(api, request).await,
                    Err(problem) => Err(problem),
                };
                reply.map(|answer| ([(CONTENT_TYPE, content_type)], encode(answer))).into_response()
            })
        });
        self.route(E::METHOD, E::PATH, serve)
    }

    fn route(self, method: Method, path: &str, serve: Serve) -> Self {
        let serve = move |State(api): State<Api>, request: Request| serve(api, request);
        let route = match method {
            Method::Get => get(serve),
            Method::Post => post(serve),
        };
        Self { router: self.router.route(path, route), ..self }
    }
}

/// JSON with sorted keys, so that the order of a type's fields is no part of the API.
fn to_json<T: Serialize>(answer: T) -> String {
    json!(answer).to_string()
}
