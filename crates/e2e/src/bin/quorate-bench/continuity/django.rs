//! The process of the load in `drivers/django`.

use std::io::{BufRead, BufReader, Lines};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use anyhow::{Context, Result, ensure};
use quorate_e2e::Cluster;
use quorate_e2e::workload::Login;

use super::{CLIENTS, THINK_MS_MAX, Tally};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/drivers/django/shop.py");

/// The running load. It ends with its input, so also if this is dropped.
pub(super) struct Shop {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Shop {
    pub(super) fn create(python: &Path, cluster: &Cluster) -> Result<()> {
        let gateway = cluster.node("n1")?.gateway();
        let status = command(python, "create", gateway, cluster.login()).status()?;
        ensure!(status.success(), "Django could not create its tables");
        Ok(())
    }

    /// Returns when each client has been served.
    pub(super) fn open(python: &Path, gateway: SocketAddr, login: &Login) -> Result<Self> {
        let mut command = command(python, "run", gateway, login);
        command.args([CLIENTS.to_string(), THINK_MS_MAX.to_string()]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let mut lines = BufReader::new(child.stdout.take().context("no pipe")?).lines();
        lines.next().context("Django did not start")??;
        Ok(Self { child, lines })
    }

    pub(super) fn close(mut self) -> Result<Tally> {
        // `wait` closes the input.
        ensure!(self.child.wait()?.success(), "Django has failed");
        let line = self.lines.next().context("Django printed no result")??;
        let (requests, errors) = line.split_once(' ').context("Django printed no counts")?;
        Ok(Tally { requests: requests.parse()?, errors: errors.parse()? })
    }
}

fn command(python: &Path, verb: &str, gateway: SocketAddr, login: &Login) -> Command {
    let mut command = Command::new(python);
    command.args([SCRIPT, verb, &gateway.port().to_string()]).env("PGPASSWORD", &login.password);
    command
}
