//! Clients' addresses in output.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// Stands for the address of a client on a Unix socket, in output. No decision depends on it.
pub(crate) const SOCKET: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

/// A client's address for the log file.
pub(crate) struct Shown(pub(crate) SocketAddr);

impl fmt::Display for Shown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0 == SOCKET { f.write_str("[local]") } else { self.0.fmt(f) }
    }
}
