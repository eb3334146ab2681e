//! Other servers for DynamoDB's protocol: moto and dynalite.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, ensure};

use crate::limits;

/// A running server. Dropping the value kills the process.
#[derive(Debug)]
pub struct Peer {
    process: Child,
    /// The server's address.
    pub at: SocketAddr,
}

impl Peer {
    /// Starts `moto_server` or `dynalite` on loopback, and waits until the server listens.
    pub fn start(program: &Path) -> Result<Self> {
        let (at, name) = (TcpListener::bind("127.0.0.1:0")?.local_addr()?, program.display());
        let mut command = Command::new(program);
        command.args(["--host", "127.0.0.1", "--port", &at.port().to_string()]);
        if program.ends_with("dynalite") {
            command.args(["--createTableMs", "0", "--deleteTableMs", "0"]);
        }
        let process = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let peer = Self { process: process.with_context(|| format!("cannot start {name}"))?, at };
        let deadline = Instant::now() + limits::START;
        while TcpStream::connect(at).is_err() {
            ensure!(Instant::now() < deadline, "waited in vain until {name} listens");
            std::thread::sleep(limits::POLL);
        }
        Ok(peer)
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
