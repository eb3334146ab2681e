//! Passes a consumer's request to the writer's node, and its endless answer back.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::header::{CONNECTION, TRANSFER_ENCODING};
use axum::response::Response;
use futures_util::{StreamExt, stream};
use http_body_util::BodyExt;
use hyper_util::rt::TokioIo;
use quorate_agent::Node;
use quorate_core::{NodeId, Term};
use quorate_link::Kind;
use quorate_streams::Error;
use tokio::time::{sleep, timeout};

/// Longest wait for the beginning of the answer.
const ANSWER_WAIT: Duration = Duration::from_secs(30);
/// Silence after which the writer's node counts as unreachable.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Pause between two looks at the writer.
const LOOK: Duration = Duration::from_millis(250);

pub(super) async fn forward(
    node: &Arc<Node>,
    to: NodeId,
    request: Request,
) -> Result<Response, Error> {
    let term = node.parts.consensus.state().authority.term;
    let exchange = async {
        let link = node.parts.links.dial(to, Kind::Control).await?;
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(link)).await?;
        let lost = lost(Arc::clone(node), to, term);
        tokio::spawn(async move {
            tokio::select! {
                _ = connection => {}
                () = lost => {}
            }
        });
        anyhow::Ok(sender.send_request(request).await?)
    };
    let answer =
        timeout(ANSWER_WAIT, Box::pin(exchange)).await.unwrap_or_else(|late| Err(late.into()));
    let mut answer = answer.map_err(|error| {
        Error::failed(format!("cannot reach the writer, {to} ({error:#}): try again"))
    })?;
    answer.headers_mut().remove(CONNECTION);
    answer.headers_mut().remove(TRANSFER_ENCODING);
    // A dropped connection can look like the end of the body. The consumer must see a failure.
    let node = Arc::clone(node);
    let cut =
        stream::once(async move { is_lost(&node, to, term).then(|| Err(Error::no_writer())) });
    let cut = cut.filter_map(std::future::ready);
    Ok(answer
        .map(|body| Body::from_stream(body.map_err(Error::failed).into_data_stream().chain(cut))))
}

/// TCP would notice a lost host only after a quarter of an hour.
async fn lost(node: Arc<Node>, writer: NodeId, term: Term) {
    while !is_lost(&node, writer, term) {
        sleep(LOOK).await;
    }
}

fn is_lost(node: &Node, writer: NodeId, term: Term) -> bool {
    node.parts.consensus.state().authority.term != term
        || node.parts.health.silence_of(writer) > Some(SILENCE_MAX)
}
