//! The servers of a comparison, and connections to them.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};

use super::route::Route;
use crate::binary::Binary;
use crate::plain_server::PlainServer;
use crate::wire::{Answer, Session};
use crate::workload::Login;
use crate::{Cluster, limits};

/// How long a client waits before an answer counts as missing. Far longer than any fault lasts.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// The role that runs sequences. Faults strike only its server processes.
pub(super) const APP: &str = "app";
/// The role that watches them.
pub(super) const ADMIN: &str = "postgres";

const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// A cluster of three nodes and a plain server, with the same schema.
pub struct Rig {
    // Stops before the cluster removes its directory.
    pub(super) plain: PlainServer,
    pub(super) cluster: Cluster,
    pub(super) writer: String,
    pub(super) term: u64,
    owners: u32,
    /// Whether the servers have the database of the mode `reach`.
    pub(super) is_lived_in: bool,
    pub(super) keeps_connections: bool,
    /// How long a client waits for an answer.
    pub patience: Duration,
}

impl Rig {
    /// Starts the servers with PostgreSQL's programs from a directory, and with these switches of a
    /// build with the feature `sabotage`.
    pub fn start(binary: Binary, postgres: &Path, sabotage: Option<&str>) -> Result<Self> {
        let mut builder = Cluster::of(NODES.len()).binary(binary);
        for node in NODES {
            builder = builder.postgres_bin(node, postgres);
            if let Some(switches) = sabotage {
                builder = builder.env(node, "QUORATE_SABOTAGE", switches);
            }
        }
        let cluster = builder.start()?;
        let settings = ["fsync=off", "lc_messages=C", "quorate.token=none"].map(str::to_owned);
        let plain = PlainServer::start(postgres, &cluster.dir().join("plain"), &[], &settings)?;
        let writer = cluster.wait_writer()?;
        let term = cluster.term();
        let rig = Self {
            plain,
            cluster,
            writer,
            term,
            owners: 0,
            is_lived_in: false,
            keeps_connections: false,
            patience: PATIENCE,
        };
        let password = &rig.cluster.login().password;
        let schema = include_str!("schema.sql");
        let schema = format!("CREATE ROLE {APP} LOGIN PASSWORD '{password}'; {schema}");
        for mut session in [rig.plain(ADMIN)?, rig.gateway(ADMIN, Route::SHORTEST, "")?] {
            session.simple(&schema)?.ok().context("cannot create the schema")?;
        }
        Ok(rig)
    }

    /// From now on, lost work gets an error, and its connection may stay open.
    pub fn keep_connections(&mut self) -> Result<()> {
        self.keeps_connections = true;
        self.cluster.keep_connections()
    }

    /// How many transactions of sequences the replicas have answered.
    pub fn replica_reads(&self) -> Result<u64> {
        let console = Login { database: "quorate".to_owned(), ..self.login(ADMIN) };
        let mut total = 0;
        for node in self.cluster.nodes() {
            for row in Session::open(node.gateway(), &console)?.simple("SHOW LATENCY")?.ok()?.rows()
            {
                let row: Vec<_> = row.iter().flatten().map(String::as_str).collect();
                if let [_, APP, "replica", "transaction", count, ..] = row[..] {
                    total += count.parse::<u64>()?;
                }
            }
        }
        Ok(total)
    }

    pub(super) fn plain(&self, user: &str) -> Result<Session> {
        Session::within(self.plain.socket_dir(), &self.login(user), &[], self.patience)
    }

    /// Logs in through a gateway, with further startup options. Waits until the gateway serves.
    pub(super) fn gateway(&self, user: &str, route: Route, options: &str) -> Result<Session> {
        let node = if route.is_on_writer { &self.writer } else { &self.standbys()[0] };
        self.gateway_of(node, user, &format!("{} {options}", route.options()))
    }

    /// The same through the gateway of this node.
    pub(super) fn gateway_of(&self, node: &str, user: &str, options: &str) -> Result<Session> {
        let address = self.cluster.node(node)?.gateway();
        let parameters = [("options", options.trim())];
        let open = || Session::within(address, &self.login(user), &parameters, self.patience);
        let session = self.cluster.wait_until(limits::RECOVER, "a login succeeds", || open().ok());
        session.or_else(|waited| open().context(waited))
    }

    /// Logs in on a node's private socket, where no gate holds the answers.
    pub(super) fn direct(&self, node: &str) -> Result<Session> {
        let socket = self.cluster.node(node)?.socket_dir();
        Session::within(&*socket, &self.login(ADMIN), &[], PATIENCE)
    }

    pub(super) fn standbys(&self) -> Vec<String> {
        self.cluster.others(&self.writer)
    }

    /// Waits for a healthy cluster. Returns whether it has had an election since the last call.
    pub(super) fn follow_writer(&mut self) -> Result<bool> {
        let status = self.cluster.wait_healthy()?;
        self.writer = status.serving().context("a healthy cluster has no writer")?.to_owned();
        Ok(std::mem::replace(&mut self.term, status.term) != status.term)
    }

    /// Reserves values of `:owner` that no session has used, and returns the first.
    pub(super) fn new_owners(&mut self, count: usize) -> u32 {
        let first = self.owners + 1;
        self.owners += count as u32;
        first
    }

    pub(super) fn login(&self, user: &str) -> Login {
        Login { user: user.to_owned(), ..self.cluster.login().clone() }
    }
}

/// A query for the owner and ID of a table's rows, from this owner on.
pub(super) fn select_rows(table: &str, first_owner: u32) -> String {
    format!("SELECT owner, id FROM {table} WHERE owner >= {first_owner} ORDER BY owner, id")
}

/// Reads the answer to [`select_rows`].
pub(super) fn rows_of(answer: &Answer) -> Vec<(u32, u32)> {
    let number = |value: Option<&Option<String>>| value?.as_ref()?.parse().ok();
    answer.rows().iter().filter_map(|row| number(row.first()).zip(number(row.get(1)))).collect()
}
