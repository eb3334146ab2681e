//! A Unix socket to the PostgreSQL server on this host, or to a client there.
//!
//! The kernel reports a Unix socket as writable each time the peer has read from it: once per
//! query, and for nothing. So this one listens for that only after a write found no room.

use std::io;
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};

use crate::net::socket::{Reader, send};

/// A connected Unix socket.
pub(crate) struct LocalStream {
    pub(crate) arrivals: Reader<AsyncFd<UnixStream>>,
    /// A second descriptor, to learn when there is room; only while a write waits.
    room: Option<AsyncFd<UnixStream>>,
}

impl LocalStream {
    /// Connects to the socket at this path.
    pub(crate) async fn connect(path: &Path) -> io::Result<Self> {
        Self::new(tokio::net::UnixStream::connect(path).await?)
    }

    pub(crate) fn new(socket: tokio::net::UnixStream) -> io::Result<Self> {
        let arrivals = follow(socket.into_std()?, Interest::READABLE)?;
        Ok(Self { arrivals: Reader::new(arrivals), room: None })
    }

    /// The effective user ID of the process that has connected, from `SO_PEERCRED`.
    pub(crate) fn peer_uid(&self) -> io::Result<u32> {
        Ok(rustix::net::sockopt::socket_peercred(&self.arrivals.source)?.uid.as_raw())
    }
}

/// Registers a socket with tokio. The call is deprecated for types whose descriptor may change,
/// which a socket's does not; its replacement is unsafe.
#[allow(deprecated)]
fn follow(socket: UnixStream, what: Interest) -> io::Result<AsyncFd<UnixStream>> {
    AsyncFd::with_interest(socket, what)
}

impl AsyncRead for LocalStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // Sessions for other gateways read this way, on threads that tokio's driver may wake from
        // another thread. There an earlier registration may be used up without a trace, so each
        // read registers anew.
        self.arrivals.hand_over();
        let n = ready!(self.arrivals.poll_recv(cx, buf.initialize_unfilled()))?;
        buf.advance(n);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for LocalStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        loop {
            let socket = self.arrivals.source.get_ref();
            let Some(room) = &self.room else {
                match send(socket.as_fd(), bytes) {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    written => return Poll::Ready(written),
                }
                self.room = Some(follow(socket.try_clone()?, Interest::WRITABLE)?);
                continue;
            };
            let mut ready = ready!(room.poll_write_ready(cx))?;
            let Ok(written) = ready.try_io(|_| send(socket.as_fd(), bytes)) else { continue };
            self.room = None;
            return Poll::Ready(written);
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.arrivals.source.get_ref().shutdown(Shutdown::Write))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn a_write_waits_for_room() -> io::Result<()> {
        const MUCH: usize = 4 << 20;
        let (ours, mut theirs) = tokio::net::UnixStream::pair()?;
        let mut ours = LocalStream::new(ours)?;
        let (mut sent, mut heard) = (vec![7; MUCH], vec![0; MUCH]);
        sent[MUCH - 1] = 1;
        for _ in 0..2 {
            let (written, read) =
                tokio::join!(ours.write_all(&sent), theirs.read_exact(&mut heard));
            written.and(read)?;
            assert!(sent == heard && ours.room.is_none());
        }
        theirs.write_all(b"well").await?;
        drop(theirs);
        let mut last = Vec::new();
        ours.read_to_end(&mut last).await?;
        assert_eq!(last, b"well");
        Ok(())
    }
}
