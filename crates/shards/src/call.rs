//! The messages between groups. The caller proves itself with its key. Each answer is a `Result` with the reason for a refusal.

use quorate_core::Secret;
use quorate_core::shards::{Group, Roster};
use quorate_core::state::Pins;
use quorate_link::LinkStream;
use quorate_link::remote::{self, Limits, Remote};
use quorate_sql::Error;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::context::{Context, refused};
use crate::limits::{ANSWER_WAIT, MESSAGE_BYTES_MAX};

const LIMITS: Limits = Limits { wait: ANSWER_WAIT, bytes_max: MESSAGE_BYTES_MAX };

/// A stream's first message.
#[derive(Debug, Serialize, Deserialize)]
pub struct Call {
    /// The caller's key; for `Writer`, `Inspect` and `Join`, a token.
    pub(crate) key: Secret,
    pub(crate) shards: Ask,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Ask {
    /// The link port of the coordinator's writer.
    Writer,
    /// What a cluster must match to have this name.
    Inspect { name: String, cluster: String },
    /// A place in the roster, which is the answer.
    Join { name: String, group: Group },
    /// The number of a new connection. Each version of a roster that follows gets a [`Pulse`].
    Line,
    /// A session with the gateway, for as long as that connection lasts.
    Sql { line: u64 },
    /// The writer's facts.
    Facts,
    /// The steps of a restore point.
    Point { name: String, id: String },
    /// The end of the hold after a restore, and last the removal of the point's mark.
    Resume { is_last: bool },
}

/// A node's sign of life.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Pulse {
    /// From the writer: its group's link ports.
    pub(crate) links: Option<Vec<String>>,
    /// From the coordinator, if the caller's is older.
    pub(crate) roster: Option<Roster>,
}

/// Calls a node, and returns its first answer.
pub(crate) async fn call<T: DeserializeOwned>(
    (link, pins): (&str, Pins),
    key: &Secret,
    ask: Ask,
) -> Result<(T, LinkStream), Error> {
    let request = Call { key: key.clone(), shards: ask };
    let called = remote::call(Remote { link, pins }, &request, LIMITS).await;
    let (answer, stream): (Result<T, String>, _) = called.map_err(refused)?;
    Ok((answer.map_err(refused)?, stream))
}

/// Calls a group's node.
pub(crate) async fn call_group<T: DeserializeOwned>(
    context: &Context,
    (group, link): (&str, &str),
    ask: Ask,
) -> Result<(T, LinkStream), Error> {
    let record = context.record()?;
    let known = record
        .roster
        .groups
        .get(group)
        .ok_or_else(|| refused(format!("there is no group {group}")))?;
    Box::pin(call((link, known.pins()), &record.key, ask)).await
}

/// Calls a group's writer, also that of the own group.
pub(crate) async fn call_writer<T: DeserializeOwned>(
    context: &Context,
    group: &str,
    ask: Ask,
) -> Result<(T, LinkStream), Error> {
    let (link, _) = context.best(group).map_err(refused)?;
    call_group(context, (group, &link), ask).await
}

/// Sends a message, and reads its answer.
pub(crate) async fn exchange<T: DeserializeOwned>(
    stream: &mut LinkStream,
    message: &impl Serialize,
) -> Result<T, Error> {
    let answer: Result<T, String> =
        remote::exchange(stream, message, LIMITS).await.map_err(refused)?;
    answer.map_err(refused)
}

/// Sends the answer for a request that was granted.
pub(crate) async fn grant(stream: &mut LinkStream, answer: impl Serialize) -> Result<(), Error> {
    write(stream, &Ok::<_, String>(answer)).await
}

pub(crate) async fn write(stream: &mut LinkStream, message: &impl Serialize) -> Result<(), Error> {
    remote::send(stream, message, LIMITS).await.map_err(refused)
}

pub(crate) async fn read<T: DeserializeOwned>(stream: &mut LinkStream) -> Result<T, Error> {
    remote::receive(stream, LIMITS).await.map_err(refused)
}

pub(crate) fn silent(_: tokio::time::error::Elapsed) -> Error {
    refused("a node does not answer in time")
}
