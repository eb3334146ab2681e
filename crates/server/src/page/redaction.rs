//! Keeps [sensitive values](crate::hidden_values) out of the web port's answers to readers.
//!
//! Only one route returns the document. But any answer may quote a message of PostgreSQL, which
//! names a failed command or a rejected value, so all answers pass through here.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Router;
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{Request, State};
use axum::http::header::CONTENT_LENGTH;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use http_body_util::BodyExt;
use quorate_api::Endpoint;
use quorate_api::documents::{Documents, SpelledOut};
use quorate_api::streams::CONSUMER_PATH;
use quorate_core::document::Document;
use quorate_core::gateway::ldap::HIDDEN;
use quorate_core::state::State as ClusterState;
use serde_json::json;

use super::guard::LoginCheck;
use super::view::Viewer;
use crate::hidden_values;
use crate::web::problem::unavailable;

/// A shorter value, such as `on` or `postgres`, also occurs in texts by chance.
const QUOTED_BYTES_MIN: usize = 12;

/// Returns the replicated state.
pub(crate) type StateSource = Arc<dyn Fn() -> Arc<ClusterState> + Send + Sync>;

/// Redacts the answers of these routes, unless the [guard](super::guard) around them has found an
/// operator.
pub(crate) fn redacted(routes: Router, state: StateSource) -> Router {
    routes.layer(middleware::from_fn_with_state(state, redact))
}

async fn redact(State(state): State<StateSource>, request: Request, next: Next) -> Response {
    let viewer = request.extensions().get::<Viewer>().copied();
    let login = request.extensions().get::<LoginCheck>().cloned();
    let is_operator =
        move || login.as_ref().map(LoginCheck::viewer).or(viewer) == Some(Viewer::Operator);
    // A stream's consumer has a token of its own, and its rows must arrive unchanged.
    if request.uri().path().starts_with(CONSUMER_PATH) {
        return next.run(request).await;
    }
    let asks_for_documents = request.uri().path() == Documents::PATH;
    let (mut head, body) = next.run(request).await.into_parts();
    if body.size_hint().exact().is_none() {
        // Each frame of a live page is a whole event. The page can outlast its login.
        let event =
            move |bytes| if is_operator() { bytes } else { without_quotes(bytes, &state()) };
        let body = body.map_frame(move |frame| frame.map_data(&event));
        return Response::from_parts(head, Body::new(body));
    }
    if is_operator() {
        return Response::from_parts(head, body);
    }
    let shown = match body.collect().await.map(http_body_util::Collected::to_bytes) {
        Ok(bytes) if asks_for_documents && head.status.is_success() => without_values(&bytes),
        Ok(bytes) => Some(without_quotes(bytes, &state())),
        Err(_) => None,
    };
    let Some(shown) = shown else {
        return unavailable("cannot hide the secrets in this answer: send the admin token")
            .into_response();
    };
    head.headers.remove(CONTENT_LENGTH);
    Response::from_parts(head, shown.into())
}

/// Hides whole values and changes nothing else, so that a client can apply the document again.
fn without_values(answer: &[u8]) -> Option<Bytes> {
    let mut versions: Vec<SpelledOut> = serde_json::from_slice(answer).ok()?;
    for SpelledOut(version) in &mut versions {
        let mut document = Document::clone(&version.document);
        hidden_values::hide(&mut document);
        version.document = document.into();
    }
    Some(json!(versions).to_string().into())
}

/// Hides the values of all stored versions wherever a text, JSON or HTML repeats them.
fn without_quotes(answer: Bytes, state: &ClusterState) -> Bytes {
    let values = state.documents.iter().flat_map(|it| hidden_values::sensitive(&it.document));
    // The longest first, because one value may contain another.
    let values: BTreeSet<_> = values
        .filter(|it| it.len() >= QUOTED_BYTES_MIN)
        .map(|it| (Reverse(it.len()), it))
        .collect();
    let Some(text) = str::from_utf8(&answer).ok().filter(|_| !values.is_empty()) else {
        return answer;
    };
    let mut text = text.to_owned();
    for (_, value) in values {
        // A single word may also be a host's name or a key of JSON, so it needs PostgreSQL's quotes.
        let is_phrase = value.contains([' ', '=']) || value.contains("://");
        let quote = if is_phrase { "" } else { "\"" };
        let [value, hidden] = [value.as_str(), HIDDEN].map(|it| format!("{quote}{it}{quote}"));
        for encode in [in_json, in_html] {
            text = text.replace(&encode(&value), &encode(&hidden));
        }
        if is_phrase {
            text = text.replace(&value, &hidden);
        }
    }
    text.into()
}

fn in_json(text: &str) -> String {
    let quoted = json!(text).to_string();
    quoted[1..quoted.len() - 1].to_owned()
}

fn in_html(text: &str) -> String {
    maud::html! { (text) }.into_string()
}
