//! The TCP ports and Unix sockets on which clients arrive.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;

use quorate_replication::LocalSocket;
use rustix::net::sockopt;
use tokio::net::{TcpListener, TcpStream, UnixListener};

use crate::limits;
use crate::listener::proxy::Proxies;
use crate::net::address::SOCKET;
use crate::net::buffered_socket::Io;
use crate::net::local_socket::LocalStream;
use crate::net::socket::ClientStream;

/// An address where clients connect.
pub struct Port {
    /// The listening socket.
    pub listener: Listener,
    /// Set for a read-only port: the address for writes, named in errors.
    pub writes_at: Option<Arc<str>>,
    /// The hosts whose connections begin with a PROXY header.
    pub proxies: Proxies,
    /// Whether only the node's owner can connect. Such a client needs no password, and no access rule
    /// applies to it.
    pub is_owners: bool,
}

/// A listening socket, blocking or not.
pub enum Listener {
    /// For clients anywhere.
    Tcp(std::net::TcpListener),
    /// For clients on this host.
    Unix(std::os::unix::net::UnixListener),
}

/// A listening socket that belongs to a thread's runtime.
pub(crate) enum OpenListener {
    Tcp(TcpListener),
    Unix(UnixListener),
}

/// A connection of which nothing has been read.
pub(crate) enum Accepted {
    Tcp(TcpStream),
    Unix(LocalStream),
}

impl Port {
    /// A TCP port for reads and writes.
    pub fn new(listener: std::net::TcpListener) -> Self {
        let (listener, proxies) = (Listener::Tcp(listener), Proxies::default());
        Self { listener, writes_at: None, proxies, is_owners: false }
    }

    /// The same port for another thread.
    pub(crate) fn shared(&self) -> io::Result<Self> {
        let listener = match &self.listener {
            Listener::Tcp(listener) => Listener::Tcp(listener.try_clone()?),
            Listener::Unix(listener) => Listener::Unix(listener.try_clone()?),
        };
        let (writes_at, proxies) = (self.writes_at.clone(), self.proxies.clone());
        Ok(Self { listener, writes_at, proxies, is_owners: self.is_owners })
    }
}

impl Listener {
    pub(crate) fn open(self) -> io::Result<OpenListener> {
        match self {
            Self::Tcp(listener) => {
                listener.set_nonblocking(true)?;
                // Clients' sockets inherit these times.
                sockopt::set_tcp_keepidle(&listener, limits::KEEPALIVE_IDLE)?;
                sockopt::set_tcp_keepintvl(&listener, limits::KEEPALIVE_INTERVAL)?;
                sockopt::set_tcp_keepcnt(&listener, limits::KEEPALIVE_PROBES)?;
                TcpListener::from_std(listener).map(OpenListener::Tcp)
            }
            Self::Unix(listener) => {
                listener.set_nonblocking(true)?;
                UnixListener::from_std(listener).map(OpenListener::Unix)
            }
        }
    }
}

impl OpenListener {
    /// The next connection, and its peer's address.
    pub(crate) async fn accept(&self) -> io::Result<(Accepted, SocketAddr)> {
        match self {
            Self::Tcp(listener) => listener.accept().await.map(|(it, at)| (Accepted::Tcp(it), at)),
            Self::Unix(listener) => {
                let (socket, _) = listener.accept().await?;
                Ok((Accepted::Unix(LocalStream::new(LocalSocket::new(socket)?)), SOCKET))
            }
        }
    }
}

impl Accepted {
    pub(crate) fn socket(&self) -> BorrowedFd<'_> {
        match self {
            Self::Tcp(tcp) => tcp.as_fd(),
            Self::Unix(unix) => unix.source.arrivals().as_fd(),
        }
    }
}

impl From<Accepted> for Io {
    fn from(accepted: Accepted) -> Self {
        match accepted {
            Accepted::Tcp(tcp) => Io::Tcp(ClientStream::new(tcp)),
            Accepted::Unix(unix) => Io::Local(unix),
        }
    }
}
