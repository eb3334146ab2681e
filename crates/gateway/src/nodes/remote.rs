//! Requests to the gateways of other nodes, over streams to their [`crate::Sessions`].

use std::sync::Arc;

use bytes::Bytes;
use quorate_core::NodeId;
use quorate_wire::CancelKey;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;

use crate::nodes::clients::{Identity, Login, Signal};
use crate::nodes::stream_header;
use crate::pool::eviction::Eviction;
use crate::stream::{BoxStream, Stream};
use crate::world::{Fate, Role, Transaction, World};
use crate::{Error, limits};

/// Asks another node's PostgreSQL for a role; `None` when there is no such role.
///
/// # Errors
/// When the stream ends without an answer.
pub async fn role(mut stream: impl Stream, name: &str) -> Result<Option<Role>, Error> {
    ask(&mut stream, &stream_header::role(name)).await?;
    within(stream_header::read_role(&mut stream)).await
}

/// Asks another node's PostgreSQL for the outcome of a transaction; `None` while it runs, or when
/// that node is not the writer any more.
///
/// # Errors
/// When the stream ends without an answer.
pub async fn fate(
    mut stream: impl Stream,
    transaction: Transaction,
) -> Result<Option<Fate>, Error> {
    ask(&mut stream, &stream_header::fate(transaction)).await?;
    within(stream_header::read_fate(&mut stream)).await
}

/// Asks all other gateways to cancel the statement of the client with this key; returns whether one
/// did.
pub(crate) async fn cancel(world: &Arc<dyn World>, key: &CancelKey) -> bool {
    any(world, stream_header::client_cancel(key)).await
}

/// Asks all other gateways to close an idle connection; returns whether one did.
pub(crate) async fn evict(world: &Arc<dyn World>, eviction: &Eviction) -> bool {
    any(world, stream_header::evict(eviction)).await
}

/// Asks a node's gateway for its client with this process ID.
pub(crate) async fn client(
    world: &dyn World,
    node: NodeId,
    id: u32,
) -> Result<Option<Identity>, Error> {
    let mut stream = open(world, node, &stream_header::identify(id)).await?;
    stream_header::read_identity(&mut stream).await
}

/// Asks a node's gateway to signal a client; returns whether that has had its effect.
pub(crate) async fn signal(
    world: &dyn World,
    node: NodeId,
    id: u32,
    signal: Signal,
) -> Result<bool, Error> {
    is_done(open(world, node, &stream_header::signal(id, signal)).await?).await
}

/// Asks a node's gateway for the logins of its clients.
pub(crate) async fn logins(world: &dyn World, node: NodeId) -> Result<Vec<Login>, Error> {
    let mut stream = open(world, node, &stream_header::logins()).await?;
    stream_header::read_logins(&mut stream).await
}

/// Asks a node's gateway to terminate the clients with a login; returns whether all have ended.
pub(crate) async fn terminate(
    world: &dyn World,
    node: NodeId,
    login: &Login,
) -> Result<bool, Error> {
    is_done(open(world, node, &stream_header::terminate(login)).await?).await
}

async fn is_done(mut stream: BoxStream) -> Result<bool, Error> {
    let answer = stream.read_u8().await;
    answer
        .map(|done| done == 1)
        .map_err(Error::io("waiting for another gateway to signal a client"))
}

async fn open(world: &dyn World, node: NodeId, frame: &[u8]) -> Result<BoxStream, Error> {
    let stream = world.dial(node).await.map_err(std::io::Error::other);
    let mut stream = stream.map_err(Error::io("connecting to another gateway"))?;
    ask(&mut stream, frame).await?;
    Ok(stream)
}

/// Sends a request to the gateways of all other nodes, until one of them has done it.
async fn any(world: &Arc<dyn World>, frame: Bytes) -> bool {
    let mut asked = JoinSet::new();
    for node in world.nodes() {
        let (world, frame) = (Arc::clone(world), frame.clone());
        asked.spawn(async move {
            let Ok(mut stream) = world.dial(node).await else { return false };
            ask(&mut stream, &frame).await.is_ok()
                && stream.read_u8().await.is_ok_and(|done| done == 1)
        });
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

async fn within<T>(answer: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let doing = "waiting for an answer from another gateway";
    match tokio::time::timeout(limits::OPEN_WAIT, answer).await {
        Ok(answer) => answer,
        Err(_) => Err(Error::TimedOut { doing }),
    }
}
