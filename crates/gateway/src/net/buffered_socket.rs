//! One end of a connection: a socket of any kind, and the bytes that wait in either direction.

use std::cell::Cell;
use std::io;
use std::ops::{Deref, DerefMut};
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

use crate::limits;
use crate::net::local_socket::LocalStream;
use crate::net::socket::ClientStream;
use crate::stream::BoxStream;

/// An enum and not a trait object, because most of the gateway's work goes through it.
pub(crate) enum Io {
    Tcp(ClientStream),
    Tls(Box<TlsStream<Rewound>>),
    Local(LocalStream),
    /// A stream to another node, or a pipe in tests.
    Far(BoxStream),
}

/// Makes the same call on whichever socket it is.
macro_rules! each {
    ($io:expr, $socket:ident => $call:expr) => {
        match $io {
            Io::Tcp($socket) => $call,
            Io::Tls($socket) => $call,
            Io::Local($socket) => $call,
            Io::Far($socket) => $call,
        }
    };
}

impl Io {
    /// Reads what has arrived; returns the number of bytes, 0 at the end of the stream.
    pub(crate) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        into: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        match self {
            Io::Tcp(s) => s.poll_recv(cx, into),
            Io::Local(s) => s.poll_recv(cx, into),
            Io::Tls(_) | Io::Far(_) => {
                let mut buf = ReadBuf::new(into);
                ready!(each!(self, s => Pin::new(s).poll_read(cx, &mut buf)))?;
                Poll::Ready(Ok(buf.filled().len()))
            }
        }
    }

    /// Writes as many bytes as the socket takes now.
    pub(crate) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        each!(self, s => Pin::new(s).poll_write(cx, bytes))
    }

    /// Sends what a TLS session or a stream still buffers.
    pub(crate) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Io::Tcp(_) | Io::Local(_) => Poll::Ready(Ok(())),
            Io::Tls(s) => Pin::new(s).poll_flush(cx),
            Io::Far(s) => Pin::new(s).poll_flush(cx),
        }
    }

    /// Whether written bytes may stay in a buffer until [`Io::poll_flush`].
    fn is_buffered(&self) -> bool {
        matches!(self, Io::Tls(_) | Io::Far(_))
    }

    /// Closes the writing side.
    pub(crate) fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        each!(self, s => Pin::new(s).poll_shutdown(cx))
    }

    /// Whether unread bytes, or the end of the stream, have arrived. Makes no system call.
    pub(crate) fn is_disturbed(&self) -> bool {
        match self {
            Io::Tcp(s) => s.is_readable(),
            Io::Tls(s) => s.get_ref().0.tcp.try_io(Interest::READABLE, || Ok(())).is_ok(),
            Io::Local(s) => s.is_readable(),
            Io::Far(_) => false,
        }
    }

    /// The same; if not, wakes the task when something arrives.
    pub(crate) fn poll_disturbed(&self, cx: &mut Context<'_>) -> bool {
        match self {
            Io::Tcp(s) => s.poll_readable(cx),
            Io::Tls(s) => s.get_ref().0.tcp.poll_read_ready(cx).is_ready(),
            Io::Local(s) => s.poll_readable(cx),
            Io::Far(_) => false,
        }
    }

    /// To be called before another task reads.
    pub(crate) fn hand_over(&self) {
        if let Io::Local(s) = self {
            s.hand_over();
        }
    }

    /// Whether surely nothing is there to read; if so, wakes the task when something arrives.
    pub(crate) fn poll_silent(&self, cx: &mut Context<'_>) -> bool {
        // TLS sessions and streams may hold bytes that they have read already.
        matches!(self, Io::Tcp(_) | Io::Local(_)) && !self.poll_disturbed(cx)
    }

    /// Whether the peer has closed the connection, even if unread bytes came before.
    pub(crate) fn is_left(&self) -> bool {
        let mut cx = Context::from_waker(Waker::noop());
        let tcp = match self {
            Io::Tcp(s) => &s.source,
            Io::Tls(s) => &s.get_ref().0.tcp,
            Io::Local(s) => {
                let ready = std::pin::pin!(s.source.arrivals().readable()).poll(&mut cx);
                return matches!(ready, Poll::Ready(Ok(it)) if it.ready().is_read_closed());
            }
            Io::Far(_) => return false,
        };
        let ready = std::pin::pin!(tcp.ready(Interest::READABLE)).poll(&mut cx);
        matches!(ready, Poll::Ready(Ok(ready)) if ready.is_read_closed())
    }

    /// Whether [`Io::is_left`] can notice this.
    pub(crate) fn is_watchable(&self) -> bool {
        !matches!(self, Io::Far(_))
    }
}

impl AsyncRead for Io {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        each!(self.get_mut(), s => Pin::new(s).poll_read(cx, buf))
    }
}

impl AsyncWrite for Io {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Io::poll_write(self.get_mut(), cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Io::poll_flush(self.get_mut(), cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Io::poll_shutdown(self.get_mut(), cx)
    }
}

/// A TCP socket whose first bytes were already read: reads return those first.
pub(crate) struct Rewound {
    early: BytesMut,
    tcp: TcpStream,
}

impl Rewound {
    pub(crate) fn new(early: BytesMut, tcp: TcpStream) -> Self {
        Self { early, tcp }
    }
}

impl AsyncRead for Rewound {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.early.is_empty() {
            let n = self.early.len().min(buf.remaining());
            buf.put_slice(&self.early[..n]);
            self.early.advance(n);
            if self.early.is_empty() {
                self.early = BytesMut::new();
            }
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.tcp).poll_read(cx, buf)
    }
}

impl AsyncWrite for Rewound {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.tcp).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_shutdown(cx)
    }
}

/// A socket with the bytes that could not be handled or sent yet. Uses little memory while idle.
pub(crate) struct End {
    pub(crate) io: Io,
    /// Bytes read and not handled yet: the beginning of a message or of a group of messages.
    pub(crate) stash: BytesMut,
    /// To be written.
    pub(crate) out: BytesMut,
    /// Something was written since the last flush, and may not have left.
    dirty: bool,
}

impl End {
    pub(crate) fn new(io: Io) -> Self {
        Self { io, stash: BytesMut::new(), out: BytesMut::new(), dirty: false }
    }

    /// Sends `bytes` after those in `out`, which also keeps what the socket does not take now.
    pub(crate) fn send(&mut self, cx: &mut Context<'_>, mut bytes: &[u8]) -> io::Result<()> {
        if self.out.is_empty() {
            self.dirty |= self.io.is_buffered();
            while !bytes.is_empty() {
                match self.io.poll_write(cx, bytes) {
                    Poll::Ready(Ok(0)) => return Err(io::ErrorKind::WriteZero.into()),
                    Poll::Ready(Ok(n)) => bytes = &bytes[n..],
                    Poll::Ready(Err(error)) => return Err(error),
                    Poll::Pending => break,
                }
            }
        }
        self.out.extend_from_slice(bytes);
        Ok(())
    }

    /// Whether surely nothing waits in either direction; if so, wakes the task when something
    /// arrives.
    pub(crate) fn poll_still(&self, cx: &mut Context<'_>) -> bool {
        self.stash.is_empty() && self.out.is_empty() && !self.dirty && self.io.poll_silent(cx)
    }

    /// Sends `out`; ready when all of it has left.
    #[inline]
    pub(crate) fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.out.is_empty() && !self.dirty {
            return Poll::Ready(Ok(()));
        }
        self.poll_drain_out(cx)
    }

    fn poll_drain_out(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.dirty |= self.io.is_buffered();
        while !self.out.is_empty() {
            let n = ready!(self.io.poll_write(cx, &self.out))?;
            if n == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            consume(&mut self.out, n);
        }
        if self.out.capacity() > limits::KEPT_BYTES {
            self.out = BytesMut::new();
        }
        if self.dirty {
            ready!(self.io.poll_flush(cx))?;
            self.dirty = false;
        }
        Poll::Ready(Ok(()))
    }

    /// Sends everything.
    pub(crate) async fn drain(&mut self) -> io::Result<()> {
        std::future::poll_fn(|cx| self.poll_drain(cx)).await
    }

    /// Appends what has arrived to `stash`; returns the number of bytes, 0 at the end of the
    /// stream.
    pub(crate) fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let mut scratch = Scratch::take();
        let n = ready!(self.io.poll_read(cx, &mut scratch))?;
        self.stash.extend_from_slice(&scratch[..n]);
        Poll::Ready(Ok(n))
    }

    /// Waits for more bytes and appends them to `stash`.
    pub(crate) async fn fill(&mut self) -> io::Result<usize> {
        std::future::poll_fn(|cx| self.poll_fill(cx)).await
    }

    /// Frees the memory of an empty stash, if it is large.
    pub(crate) fn slim(&mut self) {
        if self.stash.is_empty() && self.stash.capacity() > limits::KEPT_STASH {
            self.stash = BytesMut::new();
        }
    }
}

/// Removes bytes from the front. An emptied buffer keeps its memory, so that it need not grow
/// again.
#[inline]
pub(crate) fn consume(buffer: &mut BytesMut, n: usize) {
    if n >= buffer.len() {
        buffer.clear();
    } else {
        buffer.advance(n);
    }
}

thread_local! {
    static SCRATCH: Cell<Option<Box<[u8]>>> = const { Cell::new(None) };
}

/// A thread's buffer for reads. Bytes are handled before the next read, so connections need none of
/// their own.
pub(crate) struct Scratch(Option<Box<[u8]>>);

impl Scratch {
    /// Takes the thread's buffer until dropped.
    pub(crate) fn take() -> Self {
        let taken = SCRATCH.with(Cell::take);
        Self(Some(taken.unwrap_or_else(|| vec![0; limits::SCRATCH].into_boxed_slice())))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        SCRATCH.with(|cell| cell.set(self.0.take()));
    }
}

impl Deref for Scratch {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.0.as_deref().unwrap_or_default()
    }
}

impl DerefMut for Scratch {
    fn deref_mut(&mut self) -> &mut [u8] {
        self.0.as_deref_mut().unwrap_or_default()
    }
}
