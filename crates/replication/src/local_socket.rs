//! A Unix socket to a process on this host, which wakes its thread only for bytes to read.
//!
//! The kernel reports a Unix socket as writable each time the peer has read from it: once for each
//! message, and for nothing. So this one listens for that only after a write found no room.

use std::io;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags};
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};

/// A connected Unix socket.
#[derive(Debug)]
pub struct LocalSocket {
    arrivals: AsyncFd<UnixStream>,
    /// A second descriptor, to learn when there is room; only while a write waits.
    room: Option<AsyncFd<UnixStream>>,
}

impl LocalSocket {
    /// Connects to the socket at this path.
    pub async fn connect(path: &Path) -> io::Result<Self> {
        Self::new(tokio::net::UnixStream::connect(path).await?)
    }

    /// Takes over a connected socket.
    pub fn new(socket: tokio::net::UnixStream) -> io::Result<Self> {
        Ok(Self { arrivals: follow(socket.into_std()?, Interest::READABLE)?, room: None })
    }

    /// The socket, as it is registered for reading.
    #[inline]
    pub fn arrivals(&self) -> &AsyncFd<UnixStream> {
        &self.arrivals
    }
}

/// Registers a socket with tokio. The call is deprecated for types whose descriptor may change,
/// which a socket's does not; its replacement is unsafe.
#[allow(deprecated)]
fn follow(socket: UnixStream, what: Interest) -> io::Result<AsyncFd<UnixStream>> {
    AsyncFd::with_interest(socket, what)
}

#[inline]
fn send(socket: &UnixStream, bytes: &[u8]) -> io::Result<usize> {
    Ok(rustix::net::send(socket, bytes, SendFlags::NOSIGNAL)?)
}

/// Read into a slice: a growing buffer's free room would first be filled with zeros.
impl AsyncRead for LocalSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            let mut ready = ready!(self.arrivals.poll_read_ready(cx))?;
            let read =
                rustix::net::recv(&self.arrivals, buf.initialize_unfilled(), RecvFlags::empty());
            if read == Err(Errno::AGAIN) {
                ready.clear_ready();
                continue;
            }
            let (length, _) = read?;
            // A read that leaves room has emptied the socket, which saves the next read.
            if 0 < length && length < buf.remaining() {
                ready.clear_ready();
            }
            buf.advance(length);
            return Poll::Ready(Ok(()));
        }
    }
}

impl AsyncWrite for LocalSocket {
    #[inline]
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        loop {
            let socket = self.arrivals.get_ref();
            let Some(room) = &self.room else {
                match send(socket, bytes) {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    written => return Poll::Ready(written),
                }
                self.room = Some(follow(socket.try_clone()?, Interest::WRITABLE)?);
                continue;
            };
            let mut ready = ready!(room.poll_write_ready(cx))?;
            let Ok(written) = ready.try_io(|_| send(socket, bytes)) else { continue };
            self.room = None;
            return Poll::Ready(written);
        }
    }

    #[inline]
    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    #[inline]
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.arrivals.get_ref().shutdown(Shutdown::Write))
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
        let mut ours = LocalSocket::new(ours)?;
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
