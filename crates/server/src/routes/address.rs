//! `POST /api/address` corrects a node's address on the other nodes. A moved node that no other
//! node reaches cannot publish its new address itself.
//!
//! After all nodes have moved, there is no majority that could record an address. This node then
//! uses the new addresses by itself, and passes them to the other nodes until they have a leader.

use std::net::Ipv6Addr;
use std::time::Duration;

use axum::http::StatusCode;
use quorate_api::cluster::{Address, AddressRequest, NewAddress};
use quorate_core::state::{Change, Node};
use quorate_core::{Moment, NodeId};
use quorate_link::clock;
use tokio::task::JoinSet;

use crate::config::host_and_port;
use crate::context::{Api, Reply, Routes, propose, send};
use crate::web::problem::{Problem, refused, unavailable};

/// How long to wait for the node's first heartbeat from its new address.
const HEARD_WAIT: Duration = Duration::from_secs(10);
/// Pause between two checks for that heartbeat.
const HEARD_POLL: Duration = Duration::from_millis(100);
/// How long to wait for a leader of consensus once the nodes can reach each other.
const LEADER_WAIT: Duration = Duration::from_secs(20);
/// Pause before the new addresses are passed on again.
const SHARE_EVERY: Duration = Duration::from_secs(1);
/// Longest host name, as in DNS.
const HOST_BYTES_MAX: usize = 253;

/// The routes.
pub(super) fn routes() -> Routes {
    Routes::default().on::<Address>(address)
}

async fn address(api: Api, ask: AddressRequest) -> Reply<Address> {
    let name = ask.node;
    let state = api.node.parts.consensus.state();
    let known =
        state.nodes.get(&name).ok_or_else(|| refused(format!("there is no node {name}")))?;
    if !is_host(&ask.host) || ask.link_port == Some(0) {
        return Err(refused(
            "give only the host's name or address, such as db4 or 10.0.0.4. Set link_port \
             (--link-port) if the link port has changed",
        ));
    }
    let node = moved(known, &ask.host, ask.link_port);
    let (link, asked) = (node.link.clone(), clock::now());
    let links = &api.node.parts.links;
    if ask.local {
        links.redirect(name, link.clone());
        return Ok(NewAddress { node: name, link });
    }
    if api.node.parts.consensus.leader().borrow().is_none() {
        links.redirect(name, link.clone());
        find_leader(&api).await?;
    }
    propose(&api, Change::PutNode { name, node }).await?;
    if name != api.node.parts.me && !is_heard(&api, name, asked).await {
        let text = format!(
            "the other nodes now connect to {name} at {link}, but have received nothing for {} s. \
             Start Quorate on {name}, and allow connections to {link} in the firewall",
            HEARD_WAIT.as_secs()
        );
        return Err(Problem(StatusCode::GATEWAY_TIMEOUT, text));
    }
    Ok(NewAddress { node: name, link })
}

/// Passes the addresses that this node knows better to the other nodes, until there is a leader.
async fn find_leader(api: &Api) -> Result<(), Problem> {
    let share = async {
        loop {
            let moved = api.node.parts.links.redirects();
            let mut calls = JoinSet::new();
            for to in moved.keys().copied().filter(|to| *to != api.node.parts.me) {
                for (node, link) in moved.iter().filter(|(node, _)| **node != to) {
                    let Some((host, port)) = link.rsplit_once(':') else { continue };
                    let (api, link_port) = (api.clone(), port.parse().ok());
                    let ask = AddressRequest {
                        node: *node,
                        host: host.to_owned(),
                        link_port,
                        local: true,
                    };
                    calls.spawn(async move { send::<Address>(&api, to, &ask).await.is_ok() });
                }
            }
            tokio::join!(calls.join_all(), tokio::time::sleep(SHARE_EVERY));
            // One round is complete before a leader ends this, so that the others reach this node.
            if api.node.parts.consensus.leader().borrow().is_some() {
                return;
            }
        }
    };
    tokio::time::timeout(LEADER_WAIT, share).await.map_err(|_| {
        unavailable(format!(
            "no majority of the voters has answered within {} s. Start Quorate on the other nodes, \
             and name the new addresses of all: quorate address n2 HOST n3 HOST",
            LEADER_WAIT.as_secs()
        ))
    })
}

/// Whether a node sends a heartbeat after the given moment, within [`HEARD_WAIT`].
async fn is_heard(api: &Api, node: NodeId, after: Moment) -> bool {
    let heard = async {
        while api.node.parts.health.peers().get(&node).and_then(|p| p.heard) <= Some(after) {
            tokio::time::sleep(HEARD_POLL).await;
        }
    };
    tokio::time::timeout(HEARD_WAIT, heard).await.is_ok()
}

/// Whether the text is a host name or address without a port.
fn is_host(host: &str) -> bool {
    let address = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    // A link-local address can end with a zone: fe80::4%2.
    let address = address.split_once('%').map_or(address, |(address, _)| address);
    let is_name = |host: &str| {
        host.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c)) && !host.is_empty()
    };
    host.len() <= HOST_BYTES_MAX && (is_name(host) || address.parse::<Ipv6Addr>().is_ok())
}

/// A node's entry with a new host, and the same ports unless `link_port` is given.
fn moved(node: &Node, host: &str, link_port: Option<u16>) -> Node {
    let port =
        |at: &str| at.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).unwrap_or_default();
    Node {
        link: host_and_port(host, link_port.unwrap_or_else(|| port(&node.link))),
        gateway: host_and_port(host, port(&node.gateway)),
        web: host_and_port(host, port(&node.web)),
        ..node.clone()
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::state::NodeKind;

    use super::*;

    #[test]
    fn a_host_is_given_without_its_port() {
        for host in ["db4", "db_4.example.com", "10.0.0.4", "fd00::4", "[fd00::4]", "fe80::4%2"] {
            assert!(is_host(host), "{host}");
        }
        let long = "x".repeat(HOST_BYTES_MAX + 1);
        for wrong in ["", "db4:6433", "10.0.0.4:6433", "[fd00::4]:6433", "http://db4", &long] {
            assert!(!is_host(wrong), "{wrong}");
        }
    }

    #[test]
    fn a_host_moves_with_its_ports() {
        let at = |host: &str, link| Node {
            kind: NodeKind::Data,
            link: format!("{host}:{link}"),
            gateway: format!("{host}:6432"),
            web: format!("{host}:6434"),
            zone: "hall-a".to_owned(),
        };
        assert_eq!(moved(&at("10.0.0.4", 6433), "db4", None), at("db4", 6433));
        assert_eq!(moved(&at("db4", 6433), "fd00::4", Some(7433)), at("[fd00::4]", 7433));
    }
}
