//! Patroni, etcd and HAProxy on the hosts of a cluster that has no nodes of Quorate.
//!
//! Each server has the data directory and the socket that Quorate's would have, and HAProxy the
//! gateway's address. So the same faults and clients apply. etcd runs beside the clients, where no
//! fault and no delay reaches it.

use std::fs::{self, File};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use quorate_e2e::cluster::{Node, free_port};
use quorate_e2e::{Cluster, limits, postgres, status};
use serde_json::{Value, json};

use super::cgroups::{Cgroups, NODES};
use super::rig::View;
use crate::gateway::haproxy;

/// The sandbox's own address in the first host's network.
const ETCD_HOST: &str = "10.77.1.1";
const AS_POSTGRES: [&str; 4] = ["setpriv", "--reuid=postgres", "--regid=postgres", "--init-groups"];
const CONFIGURATION: &str = "patroni.yml";

/// Its processes work in the cluster's directory, so the cluster ends them.
pub(super) struct Patroni {
    program: PathBuf,
    /// The host of the clients, and its HAProxy. One on each host would only add checks.
    proxy: Option<(String, Child)>,
    others: Vec<Child>,
}

impl Patroni {
    /// Starts etcd, and configures each member with PostgreSQL's programs in `bin`.
    pub(super) fn new(
        cluster: &Cluster,
        program: &Path,
        bin: &Path,
        memory_mb: u64,
    ) -> Result<Self> {
        let clients = format!("{ETCD_HOST}:{}", free_port()?);
        let peers = format!("http://127.0.0.1:{}", free_port()?);
        let mut etcd = Command::new("etcd");
        etcd.args(["listen", "advertise"].map(|it| format!("--{it}-client-urls=http://{clients}")));
        let options =
            ["listen-peer-urls=", "initial-advertise-peer-urls=", "initial-cluster=default="];
        etcd.args(options.map(|option| format!("--{option}{peers}")));
        let etcd = spawn(etcd.current_dir(cluster.dir()), &cluster.dir().join("etcd.log"))?;
        for node in cluster.nodes() {
            fs::create_dir_all(node.socket_dir())?;
            // JSON is YAML.
            let text = configuration(cluster, node, &clients, bin, memory_mb).to_string();
            fs::write(node.dir().join(CONFIGURATION), text)?;
            let owned = Command::new("chown").args(["-R", "postgres:"]).arg(node.dir()).status()?;
            ensure!(owned.success(), "chown ended with {owned}");
        }
        Ok(Self { program: program.to_owned(), proxy: None, others: vec![etcd] })
    }

    pub(super) fn start(&mut self, node: &Node, cgroups: &Cgroups) -> Result<()> {
        let launcher = cgroups.launcher(node.name());
        let mut member = node.command(&launcher[0]);
        member.args(&launcher[1..]).args(AS_POSTGRES).arg(&self.program).arg(CONFIGURATION);
        self.others.push(spawn(&mut member, node.log_file())?);
        Ok(())
    }

    /// Moves HAProxy to this host, and waits until it listens.
    pub(super) fn serve_clients_at(&mut self, cluster: &Cluster, node: &Node) -> Result<()> {
        if let Some((_, mut former)) = self.proxy.take() {
            former.kill()?;
            former.wait()?;
        }
        let mut text = format!(
            "listen writer\n mode tcp\n bind {}\n timeout connect 2s\n timeout check 5s\n \
             timeout client 1h\n timeout server 1h\n option httpchk GET /primary\n \
             default-server inter 300 rise 1 fall 3 on-marked-down shutdown-sessions\n",
            node.gateway()
        );
        for node in cluster.nodes() {
            let (name, check) = (node.name(), node.web().port());
            text += &format!(" server {name} {} check port {check}\n", server_address(node));
        }
        let file = cluster.dir().join("haproxy.cfg");
        fs::write(&file, text)?;
        let mut proxy = node.command(haproxy::DEBIAN);
        let proxy = spawn(proxy.args(["-db", "-f"]).arg(file), &cluster.dir().join("haproxy.log"))?;
        self.proxy = Some((node.name().to_owned(), proxy));
        cluster.wait_until(limits::START, "HAProxy listens", || {
            TcpStream::connect(node.gateway()).ok()
        })?;
        Ok(())
    }

    /// Asks the member on the clients' host, which no fault hits.
    pub(super) fn view(&self, cluster: &Cluster) -> Option<View> {
        let asked = self.proxy.as_ref().map_or(NODES[0], |(node, _)| node);
        let answer = status::get(cluster.node(asked).ok()?.web(), "/cluster").ok()?;
        view(&serde_json::from_str(&answer).ok()?)
    }

    pub(super) fn switch_over(&self, writer: &Node, target: &str) -> Result<()> {
        let mut control = postgres::as_postgres(&self.program.with_file_name("patronictl"))?;
        control.args(["-c", CONFIGURATION, "switchover", "--force", "--candidate", target]);
        let output = control.current_dir(writer.dir()).stdout(Stdio::piped()).output()?;
        // It exits with 0 after a failure too.
        let said = String::from_utf8_lossy(&output.stdout);
        ensure!(said.contains("Successfully switched over"), "patronictl: {said}");
        Ok(())
    }
}

fn spawn(command: &mut Command, log: &Path) -> Result<Child> {
    let log = File::options().create(true).append(true).open(log)?;
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    command.spawn().with_context(|| format!("cannot run {command:?}"))
}

fn server_address(node: &Node) -> SocketAddr {
    SocketAddr::new(node.gateway().ip(), 5432)
}

/// Tuned for a quick failover that loses no commit. Patroni accepts no `ttl` below 20.
fn configuration(cluster: &Cluster, node: &Node, etcd: &str, bin: &Path, memory_mb: u64) -> Value {
    let server = server_address(node);
    let login = |name| json!({ "username": name, "password": cluster.login().password });
    let parameters = json!({
        "shared_buffers": format!("{}MB", memory_mb / 4),
        "max_wal_size": "8GB",
        "wal_keep_size": "8GB",
    });
    json!({
        "scope": "bench",
        "name": node.name(),
        "etcd3": { "host": etcd },
        "restapi": { "listen": node.web(), "connect_address": node.web() },
        "watchdog": { "mode": "off" },
        "bootstrap": {
            "dcs": {
                "ttl": 20,
                "loop_wait": 2,
                "retry_timeout": 5,
                "primary_start_timeout": 0,
                "maximum_lag_on_failover": 1_u64 << 40,
                "synchronous_mode": "quorum",
                "synchronous_mode_strict": true,
                "postgresql": { "use_pg_rewind": true, "parameters": parameters },
            },
            "initdb": [{ "encoding": "UTF8" }, { "locale": "C" }, "data-checksums"],
        },
        "postgresql": {
            "listen": server,
            "connect_address": server,
            "bin_dir": bin,
            "data_dir": node.data_dir(),
            "pgpass": node.dir().join("pgpass"),
            "use_unix_socket": true,
            "basebackup": { "checkpoint": "fast" },
            "parameters": { "unix_socket_directories": node.socket_dir() },
            "pg_hba": [
                "local all,replication all trust",
                "host all,replication all 10.77.0.0/16 scram-sha-256",
            ],
            "authentication": { "superuser": login("postgres"), "replication": login("standby") },
        },
    })
}

fn view(cluster: &Value) -> Option<View> {
    let members = cluster["members"].as_array()?;
    let leader = members.iter().find(|it| it["role"] == "leader" && it["state"] == "running")?;
    let streams = |it: &&Value| it["state"] == "streaming" && it["timeline"] == leader["timeline"];
    let standbys: Vec<_> = members.iter().filter(streams).collect();
    let counting = standbys.iter().filter(|it| it["role"] == "quorum_standby").count();
    Some(View {
        writer: leader["name"].as_str()?.to_owned(),
        term: leader["timeline"].as_u64()?,
        streaming: standbys.len(),
        is_whole: counting == NODES.len() - 1,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standby_counts_only_in_the_quorum_and_on_the_leaders_timeline() {
        let with = |role: &str, timeline: u64| {
            let view = view(&json!({ "members": [
                { "name": "n1", "role": role, "state": "streaming", "timeline": timeline },
                { "name": "n2", "role": "leader", "state": "running", "timeline": 2 },
                { "name": "n3", "role": "quorum_standby", "state": "streaming", "timeline": 2 },
            ]}));
            view.map(|it| (it.streaming, it.is_whole))
        };
        assert_eq!(with("quorum_standby", 2), Some((2, true)));
        assert_eq!(with("quorum_standby", 1), Some((1, false)));
        assert_eq!(with("replica", 2), Some((2, false)));
    }
}
