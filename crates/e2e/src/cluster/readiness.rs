//! Checks the promise of `/ready`: a client of that gateway gets an answer.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::{Cluster, Node};
use crate::wire::Session;
use crate::{limits, status};

/// Needs the writer, and an answer of many packets.
const QUESTION: &str = "SELECT pg_current_xact_id(), repeat('x', 20000)";

/// What a load balancer and a client find at one node.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Found {
    NotReady,
    Serves,
    /// The node was ready before and after a client failed with this error.
    Fails(String),
}

impl Node {
    /// Whether `/ready` passes.
    pub fn is_ready(&self) -> bool {
        status::get(self.web(), "/ready").is_ok()
    }
}

impl Cluster {
    /// Waits until each node that says it is ready serves a client. Fails if that takes longer than
    /// a node needs to notice its fault, or than a gateway holds clients if no node serves.
    pub fn check_ready_nodes_serve(&self) -> Result<()> {
        let began = Instant::now();
        let mut doubted: Vec<&Node> = self.nodes_up().collect();
        let mut first_served = None;
        while !doubted.is_empty() {
            let asked = Instant::now();
            let found: Vec<Found> = std::thread::scope(|scope| {
                let clients: Vec<_> =
                    doubted.iter().map(|node| scope.spawn(|| self.visit(node))).collect();
                clients.into_iter().map(|it| it.join().expect("a client does not panic")).collect()
            });
            if found.contains(&Found::Serves) {
                first_served.get_or_insert_with(Instant::now);
            }
            let is_late = match first_served {
                Some(at) => asked > at + limits::NOTICED,
                None => asked > began + limits::HELD_IN_VAIN,
            };
            let mut still = Vec::new();
            for (node, found) in doubted.into_iter().zip(found) {
                let Found::Fails(error) = found else { continue };
                let time = Duration::from_secs(began.elapsed().as_secs());
                ensure!(
                    !is_late,
                    "{} said ready for {time:?}, but serves nobody: {error}",
                    node.name
                );
                still.push(node);
            }
            doubted = still;
            std::thread::sleep(limits::POLL);
        }
        Ok(())
    }

    fn visit(&self, node: &Node) -> Found {
        if !node.is_ready() {
            return Found::NotReady;
        }
        let limit = limits::READY_ANSWER + self.slowness.added_to_answer();
        let session = Session::within(node.gateway(), &self.login, &[], limit);
        match session.and_then(|mut session| session.simple(QUESTION)?.ok()) {
            Ok(_) => Found::Serves,
            Err(error) if node.is_ready() => Found::Fails(format!("{error:#}")),
            Err(_) => Found::NotReady,
        }
    }
}
