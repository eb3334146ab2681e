//! Calls between clusters.
//!
//! The clusters have different CAs, so they use the stream of hosts without a certificate. The caller
//! checks the CA by its fingerprint. Its first message must then prove who it is.

use std::time::Duration;

use quorate_core::state::Pins;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::{LinkStream, dial_join, frame};

/// A node of another cluster.
#[derive(Debug, Clone, Copy)]
pub struct Remote<'a> {
    /// `host:port` of its link port.
    pub link: &'a str,
    /// Its CAs.
    pub pins: Pins,
}

/// The limits of one message, or of one with its answer.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The longest time.
    pub wait: Duration,
    /// The largest message.
    pub bytes_max: usize,
}

/// Why a call has no result.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum CallError {
    /// The other cluster runs, but has removed the caller. The text has the remedy.
    #[error("{0}")]
    UnknownCaller(String),
    /// The node has refused the request.
    #[error("{0}")]
    Refused(String),
    /// The connection has failed. The request may have taken effect.
    #[error("{0}")]
    Unreachable(String),
    /// The node has not answered in time. The request may have taken effect.
    #[error("no answer within {} s", .0.as_secs())]
    Silent(Duration),
}

/// Opens a stream, sends a request, and returns the answer with the stream.
///
/// # Errors
/// [`CallError::Unreachable`], [`CallError::Silent`]. The caller's decoder finds the refusals.
pub async fn call<R: DeserializeOwned>(
    remote: Remote<'_>,
    request: &impl Serialize,
    limits: Limits,
) -> Result<(R, LinkStream), CallError> {
    let mut stream = dial_join(remote.link, remote.pins).await.map_err(unreachable)?;
    let answer = exchange(&mut stream, request, limits).await?;
    Ok((answer, stream))
}

/// Sends a further request, and returns its answer.
///
/// # Errors
/// As for [`call`].
pub async fn exchange<R: DeserializeOwned>(
    stream: &mut LinkStream,
    request: &impl Serialize,
    limits: Limits,
) -> Result<R, CallError> {
    let both = async {
        frame::write_json(stream, request, limits.bytes_max).await?;
        frame::read_json(stream, limits.bytes_max).await
    };
    within(limits.wait, both).await
}

/// Sends one message.
///
/// # Errors
/// As for [`call`].
pub async fn send(
    stream: &mut LinkStream,
    message: &impl Serialize,
    limits: Limits,
) -> Result<(), CallError> {
    within(limits.wait, frame::write_json(stream, message, limits.bytes_max)).await
}

/// Receives one message.
///
/// # Errors
/// As for [`call`].
pub async fn receive<R: DeserializeOwned>(
    stream: &mut LinkStream,
    limits: Limits,
) -> Result<R, CallError> {
    within(limits.wait, frame::read_json(stream, limits.bytes_max)).await
}

async fn within<T, E: ToString>(
    wait: Duration,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, CallError> {
    timeout(wait, work).await.map_err(|_| CallError::Silent(wait))?.map_err(unreachable)
}

fn unreachable(error: impl ToString) -> CallError {
    CallError::Unreachable(error.to_string())
}
