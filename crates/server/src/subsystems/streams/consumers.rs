//! The routes of consumers. On a web port, each needs its stream's access token, and nothing else.

use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Path, Query, Request, State};
use axum::http::header::{ACCEPT, AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE, WWW_AUTHENTICATE};
use axum::http::{HeaderMap, HeaderName, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use futures_util::stream;
use quorate_api::streams::{CONSUMER_PATH, Confirmation, ReadQuery, resume_of};
use quorate_streams::{Error, Reading};
use tokio::time::timeout;

use super::forward::{forward, to_leader};
use super::{admin, feeds, secrets};
use crate::context::{Api, Writer, find_writer};
use crate::web;
use crate::web::problem::Problem;

/// Silence after which a consumer gets a sign of life.
const PING_EVERY: Duration = Duration::from_secs(5);
const PING: &str = "{\"op\":\"ping\"}\n";
/// Largest body of a confirmation.
const CONFIRMATION_MAX: usize = 1024;
const EVENT_STREAM: &str = "text/event-stream";
const JSON: [(HeaderName, &str); 1] = [(CONTENT_TYPE, "application/json")];

#[derive(Clone, Copy)]
enum Act {
    Read,
    Confirm,
    Reset,
}

pub(super) fn routes() -> Router<Api> {
    let handler = |act| {
        move |State(api): State<Api>, Path(name): Path<String>, request: Request| async move {
            Box::pin(serve(act, &api, &name, request))
                .await
                .unwrap_or_else(|error| rejection(&error))
        }
    };
    Router::new()
        .route(&format!("{CONSUMER_PATH}{{name}}"), get(handler(Act::Read)))
        .route(&format!("{CONSUMER_PATH}{{name}}/confirmed"), post(handler(Act::Confirm)))
        .route(&format!("{CONSUMER_PATH}{{name}}/reset"), post(handler(Act::Reset)))
}

async fn serve(act: Act, api: &Api, name: &str, request: Request) -> Result<Response, Error> {
    let token =
        header(request.headers(), AUTHORIZATION.as_str()).and_then(|it| it.strip_prefix("Bearer "));
    let token = token.map(secrets::hash);
    if token.is_none() && web::caller(request.extensions()).is_some() {
        return Err(Error::Unauthorized(name.to_owned()));
    }
    // The writer's node checks the token, because another node's state may be outdated.
    let term = match find_writer(api) {
        Ok(Writer::Here(writer)) => writer.term,
        Ok(Writer::There(node)) => return forward(&api.node, node, request).await,
        Err(Problem(StatusCode::CONFLICT, why)) => {
            return to_leader(&api.agent, why, request).await;
        }
        Err(_) => return Err(Error::no_writer()),
    };
    let feed = feeds(api)?.get(name).await?;
    let record = feed.record()?;
    if token.is_some_and(|token| token != record.token_hash) {
        return Err(Error::Unauthorized(name.to_owned()));
    } else if record.webhook.is_some() {
        return Err(Error::Refused(format!(
            "stream {name} goes to a webhook: create a second stream to read"
        )));
    }
    match act {
        Act::Read if request.method() == Method::HEAD => {}
        Act::Read => {
            let Query(mut query) = Query::<ReadQuery>::try_from_uri(request.uri())
                .map_err(|it| Error::Invalid(it.body_text()))?;
            query.after =
                header(request.headers(), "last-event-id").map(str::to_owned).or(query.after);
            let wants_events = header(request.headers(), ACCEPT.as_str())
                .is_some_and(|it| it.contains(EVENT_STREAM));
            return Ok(answer(Reading::begin(feed, &query).await?, wants_events));
        }
        Act::Confirm => {
            let body = to_bytes(request.into_body(), CONFIRMATION_MAX).await.unwrap_or_default();
            let wrong = |_| Error::Invalid(r#"send the body {"resume": "TOKEN"}"#.to_owned());
            feed.confirm(&serde_json::from_slice::<Confirmation>(&body).map_err(wrong)?.resume)
                .await?;
        }
        Act::Reset => admin::reset_here(api, term, name).await.map(|_| ())?,
    }
    Ok((JSON, "{}\n").into_response())
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

fn answer(reading: Reading, wants_events: bool) -> Response {
    let chunks = stream::unfold(reading, move |mut reading| async move {
        let lines = match timeout(PING_EVERY, reading.next()).await {
            Ok(next) => next?.unwrap_or_else(|error| error.line().into()),
            Err(_) => PING.into(),
        };
        Some((Ok::<_, !>(if wants_events { server_sent(&lines) } else { lines }), reading))
    });
    let headers = [
        (CONTENT_TYPE, if wants_events { EVENT_STREAM } else { "application/x-ndjson" }),
        (CACHE_CONTROL, "no-store"),
        // Otherwise nginx would collect events.
        (HeaderName::from_static("x-accel-buffering"), "no"),
    ];
    (headers, Body::from_stream(chunks)).into_response()
}

fn server_sent(lines: &[u8]) -> Vec<u8> {
    let mut events = String::with_capacity(2 * lines.len());
    for line in String::from_utf8_lossy(lines).lines() {
        events.extend(resume_of(line).into_iter().flat_map(|token| ["id: ", token, "\n"]));
        events.extend(["data: ", line, "\n\n"]);
    }
    events.into()
}

fn rejection(error: &Error) -> Response {
    let status = StatusCode::from_u16(error.code().0).unwrap_or(StatusCode::CONFLICT);
    let challenge =
        matches!(error, Error::Unauthorized(_)).then_some([(WWW_AUTHENTICATE, "Bearer")]);
    (status, JSON, challenge, error.line()).into_response()
}
