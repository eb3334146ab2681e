//! Sends one HTTP request over any stream: the control socket, a web port, or a link to another
//! node.

use anyhow::{Context, Result, bail};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::{Method, Request};
use hyper_util::rt::TokioIo;
use quorate_agent::Node;
use quorate_api::{Endpoint, ErrorBody};
use quorate_core::NodeId;
use quorate_link::Kind;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncWrite};

use super::problem::Problem;

/// Error when a node's response has unexpected fields.
const OTHER_VERSION: &str = "cannot read the response: the node runs another version of Quorate";

/// Largest accepted answer: about a dozen of the largest cluster documents. Clients request more
/// versions in several parts.
const ANSWER_MAX: usize = 16 * 1024 * 1024;

/// The connection broke before the answer began, as it does when the node crashes.
#[derive(Debug, thiserror::Error)]
enum Unanswered {
    #[error("the connection broke before the node answered")]
    Query(#[source] hyper::Error),
    /// The node may have made the change, so this must not read like a failure.
    #[error("outcome unknown: the connection broke before the node answered")]
    Change(#[source] hyper::Error),
}

/// A request.
#[derive(Debug, Clone)]
pub struct Ask {
    /// GET or POST.
    pub method: Method,
    /// Path and query.
    pub path: String,
    /// JSON body of a POST.
    pub body: Option<Value>,
    /// Admin token, which a web port needs for POST requests and to show sensitive values.
    pub token: Option<String>,
}

impl Ask {
    /// The request for an endpoint, without an admin token.
    pub fn of<E: Endpoint>(request: &E::Request) -> Result<Self> {
        let (method, query, body) = match E::METHOD {
            quorate_api::Method::Get => (Method::GET, serde_urlencoded::to_string(request)?, None),
            quorate_api::Method::Post => {
                let body =
                    if E::has_request() { serde_json::to_value(request)? } else { json!({}) };
                (Method::POST, String::new(), Some(body))
            }
        };
        let path =
            if query.is_empty() { E::PATH.to_owned() } else { format!("{}?{query}", E::PATH) };
        Ok(Self { method, path, body, token: None })
    }
}

/// Reads an endpoint's answer. Ignores unknown fields, which a newer node may send.
pub fn read<E: Endpoint>(answer: &Value) -> Result<E::Response> {
    E::Response::deserialize(answer).context(OTHER_VERSION)
}

/// Sends a request to another node. The inner error is that node's answer.
pub(crate) async fn ask_node<E: Endpoint>(
    node: &Node,
    to: NodeId,
    request: &E::Request,
) -> Result<Result<E::Response, Problem>> {
    let stream = node.parts.links.dial(to, Kind::Control).await?;
    match ask(stream, Ask::of::<E>(request)?).await? {
        Ok(answer) => read::<E>(&answer).map(Ok),
        Err(problem) => Ok(Err(problem)),
    }
}

/// Sends a request over a new stream and reads the JSON answer. The inner error is the node's
/// answer.
pub async fn ask<S>(stream: S, ask: Ask) -> Result<Result<Value, Problem>>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    match open(stream, ask).await? {
        Ok(body) => json_of(body).await.map(Ok),
        Err(problem) => Ok(Err(problem)),
    }
}

/// The same, but returns the answer's body unread. The connection ends with it.
pub async fn open<S>(stream: S, ask: Ask) -> Result<Result<Incoming, Problem>>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    let unanswered = if ask.method == Method::GET { Unanswered::Query } else { Unanswered::Change };
    let mut request = Request::builder()
        .method(ask.method)
        .uri(ask.path)
        .header("host", "quorate")
        .header("content-type", "application/json");
    if let Some(token) = ask.token {
        request = request.header("authorization", format!("Bearer {token}"));
    }
    let body = ask.body.map(|b| b.to_string()).unwrap_or_default();
    let request = request.body(Full::new(Bytes::from(body)))?;
    let response = sender.send_request(request).await.map_err(unanswered)?;
    let status = response.status();
    if status.is_success() {
        return Ok(Ok(response.into_body()));
    }
    let body = ErrorBody::deserialize(json_of(response.into_body()).await?);
    Ok(Err(Problem(status, body.map_or("no reason given".to_owned(), |body| body.error))))
}

async fn json_of(body: Incoming) -> Result<Value> {
    let bytes = match Limited::new(body, ANSWER_MAX).collect().await {
        Ok(body) => body.to_bytes(),
        Err(e) => bail!("cannot read the response: {e}"),
    };
    if bytes.is_empty() {
        return Ok(Value::Null);
    }
    serde_json::from_slice(&bytes).context("the response is not JSON: is this a Quorate port?")
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use tokio::io::AsyncReadExt;

    use super::*;

    /// The error of a request whose node reads it, and then ends.
    async fn error_of(method: Method) -> String {
        let (client, mut node) = tokio::io::duplex(4096);
        let request = Ask { method, path: "/api/pause".to_owned(), body: None, token: None };
        let crash = async move { node.read_u8().await.unwrap() };
        let (answer, _) = tokio::join!(ask(client, request), crash);
        format!("{:#}", answer.err().unwrap())
    }

    #[tokio::test]
    async fn a_change_without_an_answer_has_an_unknown_outcome() {
        expect![[r#"
            outcome unknown: the connection broke before the node answered: connection closed before message completed
            the connection broke before the node answered: connection closed before message completed
        "#]]
        .assert_eq(&format!("{}\n{}\n", error_of(Method::POST).await, error_of(Method::GET).await));
    }
}
