//! A network namespace for each node, instead of cables. The nodes then talk through the kernel's
//! TCP, as hosts do. The [sandbox](crate::sandbox) routes between them, and drops their packets.
//!
//! ```text
//! n1 10.77.1.2 ──┐
//! n2 10.77.2.2 ──┼── the sandbox, with the clients
//! n3 10.77.3.2 ──┘
//! ```

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};

use super::packets::{TABLE, nft};
use super::{Cluster, Node};
use crate::binary::Namespace;
use crate::process::run;
use crate::sandbox;

/// Arguments: the namespace's file, the name of its link in the sandbox, and its network.
const CREATE: &str = r#"
    touch "$1"
    unshare --net="$1" ip link set lo up
    ip link add "$2" type veth peer name eth0 netns "$1"
    ip address add "$3.1/24" dev "$2"
    ip link set "$2" up
    nsenter --net="$1" ip address add "$3.2/24" dev eth0
    nsenter --net="$1" ip link set eth0 up
    nsenter --net="$1" ip route add default via "$3.1"
    echo 1 > /proc/sys/net/ipv4/ip_forward"#;

/// Makes the namespace of the node with this number, in a file of the cluster's directory.
pub(super) fn create(cluster: &Path, name: &str, number: u8) -> Result<Namespace> {
    ensure!(sandbox::is_entered(), "network namespaces need root, `unshare`, `ip` and `nft`");
    let file = cluster.join(format!("{name}.net"));
    let mut script = Command::new("sh");
    script.args(["-ec", CREATE, "sh"]).arg(&file).arg(name).arg(format!("10.77.{number}"));
    run(&mut script)?;
    Ok(Namespace { file, address: Ipv4Addr::new(10, 77, number, 2) })
}

impl Node {
    /// A program on its host: in its namespace, if it has one, and in its directory.
    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        if let Some(namespace) = &self.namespace {
            command = Command::new("nsenter");
            command.arg(format!("--net={}", namespace.file.display())).arg(program);
        }
        command.current_dir(&self.dir);
        command
    }

    /// Removes its namespace, whose link and file would be in the way of the next cluster.
    pub(super) fn remove_namespace(&self) {
        let Some(namespace) = &self.namespace else { return };
        let _ = run(Command::new("ip").args(["link", "delete", &self.name]));
        let _ = run(Command::new("umount").arg(&namespace.file));
    }
}

impl Cluster {
    /// Drops all packets between a node's namespace and the other nodes, until
    /// [`Cluster::pass_packets`]. Applications still reach it.
    pub fn stop_routing(&self, name: &str) -> Result<()> {
        ensure!(self.node(name)?.namespace.is_some(), "{name} has no namespace");
        nft(&format!(
            "add table {TABLE}; add chain {TABLE} routed {{ type filter hook forward priority 0; }}
             add rule {TABLE} routed iifname {name} drop
             add rule {TABLE} routed oifname {name} drop"
        ))
    }

    /// Drops all packets from a node's namespace, if it has one.
    pub(super) fn silence_namespace(&self, name: &str) -> Result<()> {
        if self.node(name)?.namespace.is_none() {
            return Ok(());
        }
        nft(&format!(
            "add table {TABLE}_{name}
             add chain {TABLE}_{name} sent {{ type filter hook prerouting priority 0; }}
             add rule {TABLE}_{name} sent iifname {name} drop"
        ))
    }

    /// Ends [`Cluster::silence_namespace`].
    pub(super) fn reconnect_namespace(&self, name: &str) -> Result<()> {
        if self.node(name)?.namespace.is_none() {
            return Ok(());
        }
        nft(&format!("delete table {TABLE}_{name}"))
    }
}
