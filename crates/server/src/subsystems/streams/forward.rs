//! Passes a consumer's request to the writer's node, also in the cluster that leads, and its endless answer back.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::HeaderValue;
use axum::http::header::{CONNECTION, TRANSFER_ENCODING};
use axum::response::Response;
use futures_util::{StreamExt, stream};
use http_body_util::BodyExt;
use hyper_util::rt::TokioIo;
use quorate_agent::features::follow::call::open_http;
use quorate_agent::{Agent, Node};
use quorate_core::NodeId;
use quorate_link::{Kind, LinkStream};
use quorate_streams::Error;
use tokio::time::{sleep, timeout};

/// Longest wait for the beginning of the answer.
const ANSWER_WAIT: Duration = Duration::from_secs(30);
/// Silence after which the writer's node counts as unreachable.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Pause between two looks at the writer.
const LOOK: Duration = Duration::from_millis(250);
/// Marks a request that has crossed the line. During a handover, each cluster follows the other.
const FROM_FOLLOWER: &str = "quorate-from-follower";

pub(super) async fn forward(
    node: &Arc<Node>,
    to: NodeId,
    request: Request,
) -> Result<Response, Error> {
    let (own, term) = (Arc::clone(node), node.parts.consensus.state().authority.term);
    let is_lost = move || {
        own.parts.consensus.state().authority.term != term
            || own.parts.health.silence_of(to) > Some(SILENCE_MAX)
    };
    let link = async { Ok(node.parts.links.dial(to, Kind::Control).await?) };
    relay(&to.to_string(), link, is_lost, request).await
}

/// In a cluster that does not lead, for the reason `why`.
pub(super) async fn to_leader(
    agent: &Arc<Agent>,
    why: String,
    mut request: Request,
) -> Result<Response, Error> {
    let state = agent.node.parts.consensus.state();
    let Some(leader) = state.lead.source().and(state.lead.partner()).cloned() else {
        return Err(Error::Refused(why));
    };
    let (own, partner) = (Arc::clone(&agent.following), leader.clone());
    let writer = move || Some(own.remote_status(&partner)?.0.writer?.link);
    let is_repeated = request.headers_mut().insert(FROM_FOLLOWER, HeaderValue::from(1)).is_some();
    let address = writer().filter(|_| !is_repeated).ok_or_else(Error::no_writer)?;
    let route = agent.following.route(&address);
    let link = async { Ok(open_http(&route, &leader).await?) };
    let is_lost = move || writer().as_ref() != Some(&address);
    relay(&format!("in cluster {}", leader.id), link, is_lost, request).await
}

/// `is_lost` ends the connection, because TCP would notice a lost host only after a quarter of an hour.
async fn relay(
    writer: &str,
    link: impl Future<Output = anyhow::Result<LinkStream>>,
    is_lost: impl Fn() -> bool + Clone + Send + Sync + 'static,
    request: Request,
) -> Result<Response, Error> {
    let exchange = async {
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(link.await?)).await?;
        let is_lost = is_lost.clone();
        let lost = async move {
            while !is_lost() {
                sleep(LOOK).await;
            }
        };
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
        Error::failed(format!("cannot reach the writer, {writer} ({error:#}): try again"))
    })?;
    answer.headers_mut().remove(CONNECTION);
    answer.headers_mut().remove(TRANSFER_ENCODING);
    // A dropped connection can look like the end of the body. The consumer must see a failure.
    let cut = stream::once(async move { is_lost().then(|| Err(Error::no_writer())) });
    let cut = cut.filter_map(std::future::ready);
    Ok(answer
        .map(|body| Body::from_stream(body.map_err(Error::failed).into_data_stream().chain(cut))))
}
