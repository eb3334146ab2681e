//! A Unix socket to the PostgreSQL server on this host, or to a client there.

use std::io;
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll};

use quorate_replication::LocalSocket;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::net::socket::Reader;

/// A [`LocalSocket`] with the gateway's quicker reads.
pub(crate) type LocalStream = Reader<LocalSocket>;

impl LocalStream {
    /// Connects to the socket at this path.
    pub(crate) async fn connect(path: &Path) -> io::Result<Self> {
        LocalSocket::connect(path).await.map(Self::new)
    }

    /// The effective user ID of the process that has connected, from `SO_PEERCRED`.
    pub(crate) fn peer_uid(&self) -> io::Result<u32> {
        Ok(rustix::net::sockopt::socket_peercred(self.source.arrivals())?.uid.as_raw())
    }
}

impl AsyncRead for LocalStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // This read uses up the registration that the reader remembers.
        self.hand_over();
        Pin::new(&mut self.source).poll_read(cx, buf)
    }
}

impl AsyncWrite for LocalStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.source).poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.source).poll_shutdown(cx)
    }
}
