//! Byte streams whose kind does not matter: sockets, TLS, tunnels, pipes in memory.

use std::pin::Pin;

use tokio::io::{AsyncRead, AsyncWrite};

/// A two-way byte stream.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// A two-way byte stream of any kind.
pub type BoxStream = Box<dyn Stream>;

/// A future of any kind, so that traits with async methods can be objects.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// How a stream from another gateway ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ended {
    /// The other gateway closed it.
    Client,
    /// The local server closed it.
    Server,
    /// The gate closed, or [`crate::Sessions::cut_all`] ended the session.
    Cut,
    /// It never began: this node does not serve such streams now, or has no room.
    Refused,
    /// It was a request, and was answered.
    Answered,
    /// It was a cancel request.
    Cancel {
        /// Whether the request was passed on.
        forwarded: bool,
    },
}
