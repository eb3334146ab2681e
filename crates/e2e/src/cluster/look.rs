//! Observes a cluster, and waits for conditions.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};

use super::{Cluster, Node};
use crate::limits;
use crate::status::Status;

impl Node {
    pub(super) fn at(&self, port: u16) -> SocketAddr {
        (self.namespace.as_ref().map_or(Ipv4Addr::LOCALHOST, |it| it.address), port).into()
    }

    /// Address of its status page.
    pub fn web(&self) -> SocketAddr {
        self.at(self.ports.web)
    }

    /// Address of its link port, without a cable.
    pub fn link(&self) -> SocketAddr {
        self.at(self.ports.link)
    }

    /// Address of its read-only port, if the cluster has such ports.
    pub fn read_only(&self) -> Option<SocketAddr> {
        self.read_only.map(|port| self.at(port))
    }

    /// Address of its gateway, without the applications' cable.
    pub fn gateway(&self) -> SocketAddr {
        self.at(self.ports.gateway)
    }
}

impl Cluster {
    /// The cluster as one node reports it.
    pub fn status_of(&self, name: &str) -> Result<Status> {
        Status::of(self.node(name)?.web()).with_context(|| format!("status of {name}"))
    }

    /// The newest report of all nodes that answer: the one with the highest term. Of equal terms,
    /// one that gets heartbeats from the serving writer.
    pub fn status(&self) -> Option<Status> {
        let views = self.nodes_up().filter_map(|n| Status::of(n.web()).ok());
        views.max_by_key(|s| (s.term, s.serving().is_some(), s.attached().len()))
    }

    /// The writer that serves clients.
    pub fn writer(&self) -> Option<String> {
        self.status()?.serving().map(str::to_owned)
    }

    /// Waits for a writer that serves.
    pub fn wait_writer(&self) -> Result<String> {
        self.wait_writer_within(limits::RECOVER)
    }

    /// Waits so long for a writer that serves.
    pub fn wait_writer_within(&self, within: Duration) -> Result<String> {
        self.wait_until(within, "a writer serves", || self.writer())
    }

    /// Waits for a writer other than `old` that serves.
    pub fn wait_other_writer(&self, old: &str) -> Result<String> {
        self.wait_until(limits::RECOVER, &format!("a writer other than {old} serves"), || {
            self.writer().filter(|w| w != old)
        })
    }

    /// The newest term that a node reports.
    pub fn term(&self) -> u64 {
        self.status().map_or(0, |status| status.term)
    }

    /// Waits for a serving writer of a later term. This can be the same node, if it has the most
    /// WAL and returns in time.
    pub fn wait_writer_after(&self, term: u64) -> Result<String> {
        self.wait_until(limits::RECOVER, &format!("a writer serves after term {term}"), || {
            let status = self.status().filter(|status| status.term > term)?;
            status.serving().map(str::to_owned)
        })
    }

    /// Waits until every running node has its role again.
    pub fn wait_healthy(&self) -> Result<Status> {
        self.wait_healthy_within(limits::REJOIN)
    }

    /// As [`Cluster::wait_healthy`], with a limit of its own.
    pub fn wait_healthy_within(&self, within: Duration) -> Result<Status> {
        let mut trouble = String::new();
        let healthy = self.poll(limits::HEALTH_POLL, within, "the cluster is healthy", || {
            let status = self.status()?;
            trouble = self.ailment(&status).unwrap_or_default();
            trouble.is_empty().then_some(status)
        });
        healthy.map_err(|error| anyhow!("{trouble}\n{error:?}"))
    }

    /// The status, if every running node has its role now.
    pub fn healthy(&self) -> Option<Status> {
        self.status().filter(|status| self.ailment(status).is_none())
    }

    /// The reason why a cluster is not healthy.
    fn ailment(&self, status: &Status) -> Option<String> {
        let names = |nodes: &mut dyn Iterator<Item = &Node>| -> BTreeSet<String> {
            nodes.map(|n| n.name.clone()).collect()
        };
        let Some(writer) = status.serving() else { return Some("no writer serves".to_owned()) };
        let copies = names(&mut self.data_nodes_up());
        let standbys: BTreeSet<_> = copies.iter().filter(|n| *n != writer).cloned().collect();
        let idle = standbys.iter().find(|n| status.doing(n) != "following");
        if let Some(name) = idle {
            return Some(format!("{name} is {:?}, not following", status.doing(name)));
        }
        let attached = status.attached();
        if !standbys.is_subset(&attached) {
            return Some(format!("attached: {attached:?} of {standbys:?}"));
        }
        let counting: BTreeSet<_> = copies.into_iter().filter(|n| status.counts(n)).collect();
        if status.authority.rules.len() != 1 || !counting.is_subset(&status.cohort()) {
            return Some(format!("commit rules: {:?}", status.authority.rules));
        }
        let voters = names(&mut self.nodes_up());
        if status.leader.is_none() || !voters.is_subset(&status.voters) {
            return Some(format!("leader {:?}, voters {:?}", status.leader, status.voters));
        }
        None
    }

    /// Waits until `condition` returns a value. If it does not, the error contains `what`, the
    /// status of every node and the end of its log file.
    pub fn wait_until<T>(
        &self,
        within: Duration,
        what: &str,
        condition: impl FnMut() -> Option<T>,
    ) -> Result<T> {
        self.poll(limits::POLL, within, what, condition)
    }

    fn poll<T>(
        &self,
        every: Duration,
        within: Duration,
        what: &str,
        mut condition: impl FnMut() -> Option<T>,
    ) -> Result<T> {
        let within = within + self.slowness.added_to_failover();
        let deadline = Instant::now() + within;
        loop {
            if let Some(found) = condition() {
                return Ok(found);
            }
            if Instant::now() > deadline {
                return self.explain(anyhow!("waited {within:?} in vain until {what}"));
            }
            std::thread::sleep(every);
        }
    }

    /// Adds everything that helps to understand a failure.
    pub fn explain<T>(&self, error: anyhow::Error) -> Result<T> {
        // A cluster that tests share is never dropped.
        crate::logs::save(&self.dir);
        Err(error.context(self.portrait()))
    }

    /// Status and last log lines of every node.
    pub fn portrait(&self) -> String {
        let mut text = String::new();
        for node in &self.nodes {
            let view = match Status::of(node.web()) {
                Ok(status) => status.line(),
                Err(error) => format!("no status: {error:#}"),
            };
            let log = node.log();
            let lines: Vec<_> = log.lines().collect();
            let tail = &lines[lines.len().saturating_sub(limits::LOG_TAIL)..];
            let up = if node.child.is_some() { "up" } else { "down" };
            text += &format!(
                "\n--- {} ({up}, {})\n{view}\n{}\n",
                node.name,
                node.log.display(),
                tail.join("\n")
            );
        }
        text
    }

    /// Fails if a node's log file has a panic, or an error that an operator must look at.
    pub fn check_logs(&self) -> Result<()> {
        for node in &self.nodes {
            let (log, failed) = (node.log(), node.disk_has_failed.load(Ordering::Relaxed));
            let mut lines = log.lines();
            let bad = lines.find(|line| line.contains("panicked at") || !failed && is_error(line));
            ensure!(bad.is_none(), "the log of {} has: {}", node.name, bad.unwrap_or_default());
        }
        Ok(())
    }

    /// Begins to record the state of every node, for tests that check how a node came back.
    pub fn watch(&self) -> Watcher {
        Watcher::start(self.nodes.iter().map(|n| (n.name.clone(), n.web())).collect())
    }
}

/// Errors that a node must log after a long time without a majority.
const ALONE: [&str; 4] = [
    "and Quorate sends no other alert",
    "from all voters, but they have no ",
    // The same errors in the older program that the upgrade test runs.
    "unless they go on without it, nobody can write",
    "hears all voters, and they have no leader",
];

/// Whether `quorate` itself logged this line with the level ERROR. Lines that it forwards from
/// PostgreSQL have another format.
fn is_error(line: &str) -> bool {
    line.split_whitespace().take(2).any(|word| word == "ERROR")
        && !ALONE.iter().any(|words| line.contains(words))
}

/// Records every distinct state that nodes report.
#[derive(Debug)]
pub struct Watcher {
    seen: Arc<Mutex<BTreeSet<(String, String)>>>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Watcher {
    fn start(nodes: Vec<(String, SocketAddr)>) -> Self {
        let seen: Arc<Mutex<BTreeSet<_>>> = Arc::default();
        let stop: Arc<AtomicBool> = Arc::default();
        let (notes, stopped) = (Arc::clone(&seen), Arc::clone(&stop));
        let thread = std::thread::spawn(move || {
            while !stopped.load(Ordering::Relaxed) {
                for (name, web) in &nodes {
                    let Ok(status) = Status::of(*web) else { continue };
                    let doing = status.doing(name).to_owned();
                    let mut notes = notes.lock().unwrap_or_else(PoisonError::into_inner);
                    notes.insert((name.clone(), doing));
                }
                std::thread::sleep(limits::POLL);
            }
        });
        Self { seen, stop, thread: Some(thread) }
    }

    /// Whether a node was ever seen doing that.
    pub fn saw(&self, node: &str, doing: &str) -> bool {
        let seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        seen.contains(&(node.to_owned(), doing.to_owned()))
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
