//! Joins endpoints with their handlers. The router and the OpenAPI description both come from these
//! registrations, so neither can have a route that the other lacks.

use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::extract::{Request, State};
use axum::http::header::{ACCEPT, CONTENT_TYPE};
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
        let serve: Serve = Arc::new(move |api, request| {
            Box::pin(async move {
                let reply = match extract::request::<E>(request).await {
                    Ok(request) => handler.handle(api, request).await,
                    Err(problem) => Err(problem),
                };
                reply.map(|answer| ([(CONTENT_TYPE, JSON)], to_json(answer))).into_response()
            })
        });
        self.described::<E>(JSON, serve)
    }

    /// Adds an endpoint that answers with plain text of this content type. Its handler gets the
    /// header `Accept`.
    pub(crate) fn text<E: Endpoint<Request = (), Response = String>>(
        self,
        content_type: &'static str,
        handler: fn(Api, String) -> BoxFuture<'static, Reply<E>>,
    ) -> Self {
        let serve: Serve = Arc::new(move |api, request| {
            let accept = request.headers().get(ACCEPT).and_then(|value| value.to_str().ok());
            let reply = handler(api, accept.unwrap_or_default().to_owned());
            Box::pin(async move {
                reply.await.map(|text| ([(CONTENT_TYPE, content_type)], text)).into_response()
            })
        });
        self.described::<E>(content_type, serve)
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

    fn described<E: Endpoint>(mut self, content_type: &'static str, serve: Serve) -> Self {
        let media_type = content_type.split(';').next().unwrap_or(content_type);
        self.operations.push(Operation::of::<E>(media_type));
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
