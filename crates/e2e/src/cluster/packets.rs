//! Faults of single packets, which a cable cannot imitate: nftables drops them on their way to and
//! from a node's cables. This needs a [sandbox](crate::sandbox).

use std::process::Command;

use anyhow::{Result, ensure};

use super::Cluster;
use crate::process::run;
use crate::sandbox;

pub(super) const TABLE: &str = "inet quorate_faults";

impl Cluster {
    /// Drops packets of more than `bytes` between a node and the others.
    pub fn lose_large_packets(&self, name: &str, bytes: usize) -> Result<()> {
        self.drop_packets(name, &format!("meta length > {bytes}"))
    }

    /// Drops this share of the packets between a node and the others, at random.
    pub fn lose_packets(&self, name: &str, percent: usize) -> Result<()> {
        self.drop_packets(name, &format!("numgen random mod 100 < {percent}"))
    }

    /// Lets all packets pass again.
    pub fn pass_packets(&self) -> Result<()> {
        nft(&format!("add table {TABLE}; delete table {TABLE}"))
    }

    fn drop_packets(&self, name: &str, condition: &str) -> Result<()> {
        let cables = self.cables.iter().filter(|((from, to), _)| from == name || to == name);
        let ports: Vec<_> = cables.map(|(_, cable)| cable.addr().port().to_string()).collect();
        let ports = ports.join(", ");
        nft(&format!(
            "add table {TABLE}; add chain {TABLE} arrivals {{ type filter hook input priority 0; }}
             add rule {TABLE} arrivals tcp dport {{ {ports} }} {condition} drop
             add rule {TABLE} arrivals tcp sport {{ {ports} }} {condition} drop"
        ))
    }
}

pub(super) fn nft(commands: &str) -> Result<()> {
    ensure!(sandbox::is_entered(), "this needs root and nftables, for a network namespace");
    run(Command::new("nft").arg(commands))
}

#[cfg(test)]
mod tests {
    use std::io::{ErrorKind, Read};
    use std::net::{TcpListener, TcpStream};
    use std::time::Duration;

    use super::*;
    use crate::cable::Cable;

    #[test]
    #[ignore = "long, namespaces"]
    fn a_cable_passes_on_a_reset_that_was_lost() -> Result<()> {
        sandbox::test("cluster::packets::tests::a_cable_passes_on_a_reset_that_was_lost", || {
            let listener = TcpListener::bind("127.0.0.1:0")?;
            let cable = Cable::new(listener.local_addr()?)?;
            let client = TcpStream::connect(cable.addr())?;
            let (mut server, _) = listener.accept()?;
            nft("add table t; add chain t c { type filter hook input priority 0; policy drop; }")?;
            rustix::net::sockopt::set_socket_linger(&client, Some(Duration::ZERO))?;
            drop(client);
            nft("delete table t")?;
            server.set_read_timeout(Some(crate::limits::RECOVER))?;
            assert_eq!(server.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset);
            Ok(())
        })
    }
}
