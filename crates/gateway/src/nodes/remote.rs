//! Requests to the gateways of other nodes, over streams to their [`crate::Sessions`].
//!
//! A request's time begins when its stream is open, because the link limits dialling itself.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_core::NodeId;
use quorate_wire::CancelKey;
use tokio::io::AsyncWriteExt;
use tokio::task::JoinSet;

use crate::nodes::clients::{Identity, Login, Signal};
use crate::nodes::stream_header;
use crate::pool::eviction::Eviction;
use crate::stream::{BoxStream, Stream};
use crate::world::World;
use crate::{Error, limits};

/// The operation in the error about a late answer.
pub(super) const WAITING: &str = "waiting for an answer from another gateway";

/// Asks all other gateways to cancel the statement of the client with this key; returns whether one
/// did.
pub(crate) async fn cancel(world: &Arc<dyn World>, key: &CancelKey) -> bool {
    any(world, world.nodes(), stream_header::client_cancel(key), limits::CANCEL_WAIT).await
}

/// Asks all other gateways to close an idle connection; returns whether one did.
pub(crate) async fn evict(world: &Arc<dyn World>, eviction: &Eviction) -> bool {
    let view = world.view();
    let mut nodes = world.nodes();
    nodes.retain(|node| !view.silent.contains(node));
    any(world, nodes, stream_header::evict(eviction), limits::EVICTION_WAIT).await
}

/// Asks a node's gateway for its client with this process ID.
pub(crate) async fn client(
    world: &dyn World,
    node: NodeId,
    id: u32,
) -> Result<Option<Identity>, Error> {
    let (mut stream, dial_time) = open(world, node, &stream_header::identify(id)).await?;
    within(limits::PROCESS_SEARCH_WAIT + dial_time, stream_header::read_identity(&mut stream)).await
}

/// Asks a node's gateway to signal a client; returns whether that has had its effect.
pub(crate) async fn signal(
    world: &dyn World,
    node: NodeId,
    id: u32,
    signal: Signal,
) -> Result<bool, Error> {
    is_done(world, node, &stream_header::signal(id, signal), limits::SIGNAL_WAIT).await
}

/// Asks a node's gateway for the logins of its clients.
pub(crate) async fn logins(world: &dyn World, node: NodeId) -> Result<Vec<Login>, Error> {
    let (mut stream, dial_time) = open(world, node, &stream_header::logins()).await?;
    within(limits::PROCESS_SEARCH_WAIT + dial_time, stream_header::read_logins(&mut stream)).await
}

/// Asks a node's gateway to terminate the clients with a login; returns whether all have ended.
pub(crate) async fn terminate(
    world: &dyn World,
    node: NodeId,
    login: &Login,
) -> Result<bool, Error> {
    is_done(world, node, &stream_header::terminate(login), limits::SIGNAL_WAIT).await
}

async fn is_done(
    world: &dyn World,
    node: NodeId,
    frame: &[u8],
    wait: Duration,
) -> Result<bool, Error> {
    let (mut stream, dial_time) = open(world, node, frame).await?;
    within(wait + dial_time, stream_header::read_flag(&mut stream)).await
}

/// Sends a request on a new stream. Also returns the time of the dial, which covers the round trip
/// that the answer needs.
async fn open(
    world: &dyn World,
    node: NodeId,
    frame: &[u8],
) -> Result<(BoxStream, Duration), Error> {
    let began = Instant::now();
    let mut stream = dial(world, node).await?;
    ask(&mut stream, frame).await?;
    Ok((stream, began.elapsed()))
}

pub(super) async fn dial(world: &dyn World, node: NodeId) -> Result<BoxStream, Error> {
    let stream = world.dial(node).await.map_err(std::io::Error::other);
    stream.map_err(Error::io("connecting to another gateway"))
}

/// Sends a request to the gateways of these nodes, until one of them has done it.
async fn any(world: &Arc<dyn World>, nodes: Vec<NodeId>, frame: Bytes, wait: Duration) -> bool {
    let mut asked = JoinSet::new();
    for node in nodes {
        let (world, frame) = (Arc::clone(world), frame.clone());
        asked.spawn(async move { is_done(&*world, node, &frame, wait).await.unwrap_or(false) });
    }
    while let Some(done) = asked.join_next().await {
        if done.unwrap_or(false) {
            return true;
        }
    }
    false
}

pub(crate) async fn ask(stream: &mut impl Stream, frame: &[u8]) -> Result<(), Error> {
    const DOING: &str = "asking another gateway";
    stream.write_all(frame).await.map_err(Error::io(DOING))?;
    stream.flush().await.map_err(Error::io(DOING))
}

async fn within<T>(
    wait: Duration,
    answer: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    tokio::time::timeout(wait, answer).await.map_err(|_| Error::TimedOut { doing: WAITING })?
}
