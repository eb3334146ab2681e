//! A stream between two nodes, from either end.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::SystemTime;

use quorate_core::NodeId;
use quorate_core::state::Pins;
use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;

use crate::disks::Pass;
use crate::open_streams::OpenStreams;
use crate::{Kind, Outage, limits, trust};

/// A byte stream inside mutual TLS. Dropping it ends it.
pub struct LinkStream {
    tls: Box<TlsStream<TcpStream>>,
    peer: Option<NodeId>,
    kind: Kind,
    outage: Outage,
    pass: Pass,
}

impl LinkStream {
    pub(crate) fn new(
        tls: impl Into<TlsStream<TcpStream>>,
        peer: Option<NodeId>,
        kind: Kind,
        outage: Outage,
        pass: Pass,
    ) -> Self {
        let tls = Box::new(tls.into());
        let stream = Self { tls, peer, kind, outage, pass };
        if matches!(kind, Kind::Sql | Kind::Wal) {
            // The users of these streams detect a lost node themselves.
            stream.allow_slow_reader();
        }
        stream
    }

    /// A client or a disk may pause for long, which the kernel would treat like a lost host.
    pub fn allow_slow_reader(&self) {
        if let Err(error) = sockopt::set_tcp_user_timeout(self.tls.get_ref().0, 0) {
            tracing::debug!(%error, "cannot exempt a stream from the timeout for slow readers");
        }
    }

    /// The node at the other end, by its certificate. `None` only for an incoming stream of a node
    /// that joins: it has no certificate yet.
    pub fn peer(&self) -> Option<NodeId> {
        self.peer
    }

    /// The address at the other end of the TCP connection.
    pub fn remote(&self) -> Option<SocketAddr> {
        self.tls.get_ref().0.peer_addr().ok()
    }

    /// When the certificate of the other end expires.
    pub fn peer_expires_at(&self) -> Option<SystemTime> {
        let leaf = self.tls.get_ref().1.peer_certificates()?.first()?;
        trust::expires_at(leaf)
    }

    /// Lets the calling task's runtime watch the socket, instead of the one that accepted it.
    pub fn into_this_runtime(mut self) -> io::Result<Self> {
        let tcp = self.tls.get_mut().0;
        *tcp = TcpStream::from_std(tcp.as_fd().try_clone_to_owned()?.into())?;
        Ok(self)
    }

    /// Enters a stream that this node has dialled into the list of open ones.
    pub(crate) fn register(&mut self, streams: &OpenStreams, trusted: Pins) {
        if let (Some(peer), TlsStream::Client(tls)) = (self.peer, &*self.tls) {
            self.pass.stream = Some(streams.add(peer, tls.get_ref().1, trusted));
        }
    }

    pub(crate) fn pass(&self) -> Pass {
        self.pass.clone()
    }

    /// The connection without the runtime: its socket (non-blocking) and its TLS state.
    pub(crate) fn into_parts(self) -> io::Result<(std::net::TcpStream, rustls::Connection)> {
        match *self.tls {
            TlsStream::Client(tls) => {
                let (tcp, tls) = tls.into_inner();
                Ok((tcp.into_std()?, tls.into()))
            }
            TlsStream::Server(tls) => {
                let (tcp, tls) = tls.into_inner();
                Ok((tcp.into_std()?, tls.into()))
            }
        }
    }
}

impl std::fmt::Debug for LinkStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LinkStream").field("peer", &self.peer).finish_non_exhaustive()
    }
}

/// Sends small messages at once, and detects a dead host even while nothing is sent.
pub fn tune(socket: &impl AsFd) -> io::Result<()> {
    sockopt::set_tcp_nodelay(socket, true)?;
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, limits::KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(socket, limits::KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(socket, limits::KEEPALIVE_PROBES)?;
    let unacknowledged = u32::try_from(limits::UNACKNOWLEDGED_MAX.as_millis()).unwrap_or(u32::MAX);
    sockopt::set_tcp_user_timeout(socket, unacknowledged)?;
    Ok(())
}

impl AsyncRead for LinkStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.outage.poll_passes(self.kind, cx));
        self.pass.check()?;
        Pin::new(&mut *self.tls).poll_read(cx, buf)
    }
}

impl AsyncWrite for LinkStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.outage.poll_passes(self.kind, cx));
        self.pass.check_ca()?;
        Pin::new(&mut *self.tls).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.outage.poll_passes(self.kind, cx));
        self.pass.check_ca()?;
        Pin::new(&mut *self.tls).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.tls.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.outage.poll_passes(self.kind, cx));
        Pin::new(&mut *self.tls).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.tls).poll_shutdown(cx)
    }
}
