//! Reads and writes on sockets of clients and local servers, with as few calls into tokio as
//! possible. Each check whether a socket is ready costs a notable part of a statement's time.

use std::cell::Cell;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use quorate_replication::LocalSocket;
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::task::coop;

/// A socket as tokio knows it.
pub(crate) trait Source {
    /// Runs a read if the socket may be readable. After a `WouldBlock`, the socket counts as empty
    /// until something arrives.
    fn try_read(&self, read: impl FnMut(BorrowedFd<'_>) -> io::Result<()>) -> io::Result<()>;

    /// Whether the socket may be readable; if not, wakes the task when it is.
    fn poll_ready(&self, cx: &mut Context<'_>) -> bool;
}

impl Source for TcpStream {
    fn try_read(&self, mut read: impl FnMut(BorrowedFd<'_>) -> io::Result<()>) -> io::Result<()> {
        self.try_io(Interest::READABLE, || read(self.as_fd()))
    }

    fn poll_ready(&self, cx: &mut Context<'_>) -> bool {
        self.poll_read_ready(cx).is_ready()
    }
}

impl Source for LocalSocket {
    fn try_read(&self, mut read: impl FnMut(BorrowedFd<'_>) -> io::Result<()>) -> io::Result<()> {
        self.arrivals().try_io(Interest::READABLE, |socket| read(socket.as_fd()))
    }

    fn poll_ready(&self, cx: &mut Context<'_>) -> bool {
        self.arrivals().poll_read_ready(cx).is_ready()
    }
}

/// The reading side of a socket, which remembers the task that waits for it.
pub(crate) struct Reader<S> {
    pub(crate) source: S,
    /// The task that is woken when something arrives, by the address of its waker's data; 0 for
    /// none. Reliable only where tokio's driver runs on the reader's own thread.
    follower: Cell<usize>,
}

impl<S: Source> Reader<S> {
    pub(crate) fn new(source: S) -> Self {
        Self { source, follower: Cell::new(0) }
    }

    /// To be called before another task reads: its waker may have the address of an earlier one.
    pub(crate) fn hand_over(&self) {
        self.follower.set(0);
    }

    /// Whether something may be there to read, as far as is known.
    pub(crate) fn is_readable(&self) -> bool {
        self.source.try_read(|_| Ok(())).map_err(forget_would_block).is_ok()
    }

    /// The same; if not, wakes the task when something arrives.
    pub(crate) fn poll_readable(&self, cx: &mut Context<'_>) -> bool {
        if self.is_readable() {
            // The waiting task was woken, and has to register again.
            self.follower.set(0);
            return true;
        }
        let asks = cx.waker().data().addr();
        if self.follower.get() == asks {
            return false;
        }
        if self.source.poll_ready(cx) {
            return true;
        }
        // Without budget, tokio wakes the task at once and does not register it for the socket.
        if coop::has_budget_remaining() {
            self.follower.set(asks);
        }
        false
    }

    /// Reads what is there: the number of bytes, 0 at the end of the stream.
    pub(crate) fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        into: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        while self.poll_readable(cx) {
            // A peer that always sends must not keep the thread from other clients. Nor must a
            // runtime that is shutting down, where sockets seem ready and have nothing.
            ready!(coop::poll_proceed(cx)).made_progress();
            if let Some(read) = self.recv(into) {
                return Poll::Ready(read);
            }
        }
        Poll::Pending
    }

    /// The same; `None` when nothing is there. A read that does not fill the buffer also marks the
    /// socket as empty, which saves the next read.
    fn recv(&self, into: &mut [u8]) -> Option<io::Result<usize>> {
        let mut got = None;
        let tried = self.source.try_read(|socket| {
            self.follower.set(0);
            let over = match rustix::net::recv(socket, &mut *into, RecvFlags::empty()) {
                Ok((_, n)) => {
                    got = Some(Ok(n));
                    0 < n && n < into.len()
                }
                Err(Errno::AGAIN) => true,
                Err(error) => {
                    got = Some(Err(error.into()));
                    false
                }
            };
            if over { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(()) }
        });
        tried.unwrap_or_else(forget_would_block);
        got
    }
}

/// That error owns no memory, and its destructor would cost a select 2 % of its instructions.
fn forget_would_block(error: io::Error) {
    std::mem::forget(error);
}

/// Writes what fits.
pub(crate) fn send(socket: BorrowedFd<'_>, bytes: &[u8]) -> io::Result<usize> {
    Ok(rustix::net::send(socket, bytes, SendFlags::NOSIGNAL)?)
}

/// The socket of a client. It stays with one task.
pub(crate) type ClientStream = Reader<TcpStream>;

impl AsyncRead for ClientStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let n = ready!(self.poll_recv(cx, buf.initialize_unfilled()))?;
        buf.advance(n);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        // Usually there is room, and checking first would cost as much as the write.
        match send(self.source.as_fd(), bytes) {
            Ok(n) => Poll::Ready(Ok(n)),
            Err(_) => Pin::new(&mut self.source).poll_write(cx, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.source).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    async fn pair() -> io::Result<(ClientStream, TcpStream)> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let theirs = TcpStream::connect(listener.local_addr()?).await?;
        Ok((ClientStream::new(listener.accept().await?.0), theirs))
    }

    /// Arriving data wakes the reader, whatever was checked before and however much budget was
    /// left.
    #[tokio::test]
    async fn a_waiting_reader_is_woken_each_time() -> io::Result<()> {
        let (mut ours, mut theirs) = pair().await?;
        let reader = async {
            let mut heard = Vec::new();
            while heard.len() < 3000 {
                let mut asked = 0;
                // Asked until the budget is used up, now and then.
                let times = if heard.len() % 7 == 0 { 500 } else { 1 };
                poll_fn(|cx| {
                    asked += 1;
                    while asked < times && !ours.poll_readable(cx) {
                        asked += 1;
                        let _ = coop::poll_proceed(cx).map(|turn| turn.made_progress());
                    }
                    if ours.poll_readable(cx) { Poll::Ready(()) } else { Poll::Pending }
                })
                .await;
                heard.push(ours.read_u8().await?);
            }
            io::Result::Ok(heard)
        };
        let writer = async {
            for i in 0..3000 {
                theirs.write_u8(i as u8).await?;
                if i % 3 == 0 {
                    tokio::task::yield_now().await;
                }
            }
            io::Result::Ok(())
        };
        let wait = std::time::Duration::from_secs(20);
        let both = async { tokio::join!(reader, writer) };
        let (heard, wrote) = tokio::time::timeout(wait, both).await?;
        wrote?;
        assert!(heard?.iter().enumerate().all(|(i, byte)| *byte == i as u8));
        Ok(())
    }
}
