//! HTTP: checks a request's signature, and limits its size and the number of requests at once.

use std::sync::Arc;

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use quorate_dynamodb::{Error, Kind, Signed, parse};

use super::{Answer, Headers, Service};
use crate::limits;
use crate::transport::Stream;

/// The operation's prefix in the header `x-amz-target`.
const TARGET: &str = "DynamoDB_20120810.";
/// Maximum size of a request's head, and of each connection's buffer.
const HEAD_BYTES_MAX: usize = 64 << 10;

/// Answers a connection's requests, each with the service that is `current` at its start.
pub(crate) async fn serve(stream: Box<dyn Stream>, current: impl Fn() -> Arc<Service>) {
    let service = hyper::service::service_fn(move |request| {
        let service = current();
        async move { Ok::<_, !>(service.respond(request).await) }
    });
    let mut builder = http1::Builder::new();
    builder
        // Most responses are small, and a copy costs less than a vectored write.
        .writev(false)
        .timer(TokioTimer::new())
        .header_read_timeout(limits::CLIENT_WAIT)
        .max_buf_size(HEAD_BYTES_MAX);
    if let Err(error) = builder.serve_connection(TokioIo::new(stream), service).await {
        tracing::debug!(%error, "a connection to the port of quorum tables ended");
    }
}

impl Service {
    async fn respond(&self, request: Request<Incoming>) -> Response<Full<Bytes>> {
        if matches!(*request.method(), Method::GET | Method::HEAD) {
            return health_response(self.health().await);
        }
        let (status, answer) = match self.answer(request).await {
            Ok(answer) => (200, answer),
            Err(error) => (error.status(), error.to_json().into()),
        };
        let mut response =
            Response::new(serde_json::to_vec(&answer.body).unwrap_or_default().into());
        *response.status_mut() = StatusCode::from_u16(status).unwrap_or_default();
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/x-amz-json-1.0"));
        if answer.hints > 0 {
            headers.insert("x-quorate-hints", answer.hints.into());
        }
        response
    }

    async fn answer(&self, request: Request<Incoming>) -> Result<Answer, Error> {
        let (head, body) = request.into_parts();
        let all: Vec<_> =
            head.headers.iter().map(|(name, v)| (name.as_str(), v.as_bytes())).collect();
        let (method, path, query) = (head.method.as_str(), head.uri.path(), head.uri.query());
        let signed =
            Signed { method, path, query: query.unwrap_or_default(), headers: &all, body: &[] };
        let claim = signed.claim(self.node.cluster.wall() / 1_000_000)?;
        let known = self.find(|state| {
            let scope = state.tables.keys.get(claim.key_id)?.scope.clone();
            Some((self.secrets.get(state, claim.key_id)?, scope))
        });
        let (secret, scope) = known.await.ok_or_else(|| {
            let message = "the access key is unknown or revoked: run `quorate tables key create`";
            Error::new(Kind::UnrecognizedClient, message)
        })?;

        let text = |name| head.headers.get(name).map(|v| String::from_utf8_lossy(v.as_bytes()));
        let target = text("x-amz-target").unwrap_or_default();
        let operation = target.strip_prefix(TARGET).unwrap_or(&target);
        let upload = self.uploads.receive(body).await?;
        let body = &upload.bytes;
        Signed { body, ..signed }.verify(&claim, &secret)?;
        let _room = self.room.acquire_many(weight(operation).max(body.len()) as u32).await;
        drop(upload.reservation);

        let known = ["x-quorate-w", "x-quorate-r", "x-quorate-context"];
        if let Some((name, _)) =
            all.iter().find(|(n, _)| n.starts_with("x-quorate-") && !known.contains(n))
        {
            return Err(Error::validation(format!(
                "the header {name} is unknown: use {}",
                known.join(", ")
            )));
        }
        let [w, r, context] = known.map(|name| text(name).map(String::from));
        self.perform(parse(operation, body)?, &Headers { w, r, context, scope }).await
    }
}

fn weight(operation: &str) -> usize {
    match operation {
        "Query" | "Scan" => limits::PAGE_WEIGHT,
        "BatchGetItem" => limits::BATCH_WEIGHT,
        _ => limits::REQUEST_WEIGHT,
    }
}

fn health_response(health: Result<(), &str>) -> Response<Full<Bytes>> {
    let Err(because) = health else {
        return Response::new("healthy: Quorate's quorum tables, for DynamoDB's clients\n".into());
    };
    let text =
        format!("unavailable: {because}. Use another node, and see `quorate tables status`\n");
    let mut response = Response::new(text.into());
    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    response
}
