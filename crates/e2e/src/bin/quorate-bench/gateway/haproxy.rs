//! Starts a HAProxy for the comparison.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_e2e::limits;
use rustix::process::Pid;

/// Its path in Debian's package.
pub(crate) const DEBIAN: &str = "/usr/sbin/haproxy";
/// Time that it may take to listen.
const START: Duration = Duration::from_secs(10);

/// A running HAProxy; killed when dropped.
#[derive(Debug)]
pub(crate) struct HaProxy {
    child: Child,
    address: SocketAddr,
}

impl HaProxy {
    /// Passes TCP connections to one server. It has one thread, like PgBouncer and the gateway.
    pub(crate) fn start(dir: &Path, source: Ipv4Addr, server: SocketAddr) -> Result<Self> {
        let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        let file = dir.join(format!("haproxy-{source}.cfg"));
        let settings = format!(
            "global\n  maxconn 1000\n  nbthread 1\n\
             listen writer\n  mode tcp\n  bind {address}\n  timeout connect 5s\n  \
             timeout client 30m\n  timeout server 30m\n  server pgbouncer {server} source {source}\n"
        );
        std::fs::write(&file, settings)?;
        let mut command = Command::new(DEBIAN);
        command.args(["-db", "-f"]).arg(file).stdin(Stdio::null()).stdout(Stdio::null());
        let child = command.spawn().context("cannot run HAProxy: install the package `haproxy`")?;
        let started = Self { child, address };
        let deadline = Instant::now() + START;
        while TcpStream::connect(address).is_err() {
            ensure!(Instant::now() < deadline, "HAProxy does not listen");
            std::thread::sleep(limits::POLL);
        }
        Ok(started)
    }

    /// Where it listens.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Its process.
    pub(crate) fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// Its version.
    pub(crate) fn version() -> Result<String> {
        let output = Command::new(DEBIAN).arg("-v").output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        Ok(format!("HAProxy {}", text.split_whitespace().nth(2).unwrap_or("of an unknown version")))
    }
}

impl Drop for HaProxy {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
