//! Heartbeats: short messages to every peer and their answers, each peer on threads of its own.
//!
//! Failovers depend on them, so nothing else may delay them: they run on plain threads with
//! blocking `poll`, without async runtime, disk access, logging (a log pipe can block) or name
//! lookups. Every wait has a limit, so that a network that drops bytes costs one connection, and no
//! thread.
//!
//! ```text
//! one thread per peer, calling:  beat ─▶ [len u32][seq u64][bytes] ─▶ heard
//!                            answered ◀─ [len u32][seq u64][bytes] ◀─ its answer   one thread per caller
//! ```
//!
//! The upper half of `seq` is the newest tick of the caller's disk (rule R18).

mod black_hole;
mod changes;
mod channel;
mod incoming;
mod outgoing;
mod tcp_info;
mod wake;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use quorate_core::slowness::Lasting;
use quorate_core::{Moment, NodeId};

use self::channel::Channel;
use self::outgoing::Outgoing;
pub use self::tcp_info::Packets;
use self::wake::Wake;
use crate::links::PeersChanged;
use crate::{Error, Incoming, Links};

/// Provides and receives the content of heartbeats.
///
/// Several heartbeat threads call it at once. It must answer from memory, without disk access or
/// waiting. A panic ends the heartbeats to that peer. Messages of more than
/// `limits::BEAT_BYTES_MAX` bytes are not sent.
pub trait Pulse: Send + Sync + 'static {
    /// The next heartbeat to a peer.
    fn beat(&self, to: NodeId) -> Vec<u8>;
    /// Receives a peer's heartbeat, and returns the answer.
    fn heard(&self, from: NodeId, beat: &[u8]) -> Vec<u8>;
    /// Receives a peer's answer to the heartbeat that was sent at `sent_at`, on this node's clock.
    fn answered(&self, by: NodeId, sent_at: Moment, answer: &[u8]);
    /// The peer's host refuses connections, or closes them before it sends anything: most likely,
    /// its process is gone. Called for every refused attempt.
    fn refused(&self, by: NodeId);
    /// The time until the next heartbeat, if it is not the one of [`Heartbeats::start`]. The limits
    /// of silence do not shrink with it.
    fn interval(&self) -> Option<Duration> {
        None
    }
    /// Time to add to the limits of silence, while this host lacks processor time. A new connection
    /// would need even more of it.
    fn patience(&self) -> Duration {
        Duration::ZERO
    }
    /// Whether the nodes have nothing to send but heartbeats.
    fn is_idle(&self) -> bool {
        false
    }
    /// A byte that every release ignores at the end of a heartbeat or an answer. With one, the link
    /// sends only the changes of a heartbeat, and checks that large packets pass.
    ///
    /// A message of only such bytes is a trial, which `heard` does not get.
    fn filler(&self) -> Option<u8> {
        None
    }
}

/// How the connection to one peer is doing.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PeerLink {
    /// Whether it is open. It may still be silent.
    pub connected: bool,
    /// Why the last attempt to open it failed, in a sentence.
    pub trouble: Option<String>,
    /// The packets of all answered heartbeats so far.
    pub packets: Packets,
    /// Whether only connections with small packets work.
    pub loses_large_packets: bool,
    /// The time from a heartbeat to its answer.
    pub round_trip: Lasting,
}

type Status = Arc<Mutex<BTreeMap<NodeId, PeerLink>>>;

/// All heartbeats of this node. Clones share everything; the last one dropped ends them.
#[derive(Clone)]
pub struct Heartbeats {
    inner: Arc<Inner>,
}

struct Inner {
    links: Links,
    interval: Duration,
    pulse: Arc<dyn Pulse>,
    status: Status,
    stopped: AtomicBool,
    threads: Mutex<Threads>,
}

#[derive(Default)]
struct Threads {
    outgoing: BTreeMap<NodeId, Running>,
    incoming: BTreeMap<NodeId, Running>,
    // Stopping, but perhaps still in a call of `Pulse`.
    ending: Vec<JoinHandle<()>>,
}

struct Running {
    /// The address that an outgoing thread connects to; empty for an incoming one.
    address: String,
    wake: Arc<Wake>,
    thread: JoinHandle<()>,
}

impl Heartbeats {
    /// Beats to every peer of `links` each `interval`, now and as the set of peers changes.
    pub fn start(links: Links, interval: Duration, pulse: Arc<dyn Pulse>) -> Self {
        let inner = Arc::new(Inner {
            links,
            interval,
            pulse,
            status: Status::default(),
            stopped: AtomicBool::new(false),
            threads: Mutex::default(),
        });
        let watcher: Weak<dyn PeersChanged> = Arc::downgrade(&inner) as _;
        inner.links.watch_peers(watcher);
        inner.reconcile();
        Self { inner }
    }

    /// Takes an accepted stream of kind `Heartbeat` off the runtime and answers on it. It replaces
    /// an earlier one of the same peer.
    pub fn adopt(&self, incoming: Incoming) -> Result<(), Error> {
        let from = incoming.peer;
        let pass = incoming.stream.pass();
        let (socket, tls) = incoming.stream.into_parts().map_err(Error::System)?;
        let channel = Channel::new(socket, tls);
        let wake = Arc::new(Wake::new().map_err(Error::System)?);
        let (pulse, interval) = (Arc::clone(&self.inner.pulse), self.inner.interval);
        let mut threads = self.inner.threads();
        if self.inner.stopped.load(Ordering::SeqCst) {
            return Ok(());
        }
        let ear = Arc::clone(&wake);
        let links = self.inner.links.clone();
        let thread = spawn(format!("hb<{from}"), move || {
            incoming::run(channel, (from, &pass, &links), &*pulse, &ear, interval);
        })?;
        let running = Running { address: String::new(), wake, thread };
        let old = threads.incoming.insert(from, running);
        threads.end(old);
        Ok(())
    }

    /// Sends a beat to every connected peer right now, and to the others once they are connected.
    pub fn kick(&self) {
        for running in self.inner.threads().outgoing.values() {
            running.wake.kick();
        }
    }

    /// How the connection to each peer is doing.
    pub fn peers(&self) -> BTreeMap<NodeId, PeerLink> {
        self.inner.status.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Ends all heartbeats; when it returns, `Pulse` is not called any more. Do not hold a lock
    /// that `Pulse` needs.
    pub fn stop(&self) {
        let ending = self.inner.halt();
        for thread in ending {
            // From inside a call of `Pulse` this waits for all threads but its own.
            if thread.thread().id() != thread::current().id() {
                let _ = thread.join();
            }
        }
    }
}

impl std::fmt::Debug for Heartbeats {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Heartbeats").field("peers", &self.peers()).finish_non_exhaustive()
    }
}

impl PeersChanged for Inner {
    fn peers_changed(&self) {
        self.reconcile();
    }
}

impl Inner {
    /// Starts and ends threads, until every peer has one for its present address.
    fn reconcile(&self) {
        let mut threads = self.threads();
        // Read under the lock: of two calls at once, the later one must see the newer set.
        let peers = self.links.peers();
        if self.stopped.load(Ordering::SeqCst) {
            return;
        }
        let own = self.links.node();
        let gone: Vec<NodeId> = threads
            .outgoing
            .iter()
            .filter(|(node, running)| peers.get(*node) != Some(&running.address))
            .map(|(node, _)| *node)
            .collect();
        for node in gone {
            let outgoing = threads.outgoing.remove(&node);
            threads.end(outgoing);
            if !peers.contains_key(&node) {
                let incoming = threads.incoming.remove(&node);
                threads.end(incoming);
                self.status().remove(&node);
            }
        }
        for (&node, address) in peers.iter().filter(|(node, _)| **node != own) {
            if threads.outgoing.contains_key(&node) {
                continue;
            }
            match self.call(node, address) {
                Ok(running) => drop(threads.outgoing.insert(node, running)),
                // This is no heartbeat thread: logging is fine here.
                Err(err) => {
                    tracing::error!(%node, error = %err, "cannot start heartbeats to another node");
                    let trouble = Some(err.to_string());
                    self.status().insert(node, PeerLink { trouble, ..PeerLink::default() });
                }
            }
        }
    }

    fn call(&self, peer: NodeId, address: &str) -> Result<Running, Error> {
        let wake = Arc::new(Wake::new().map_err(Error::System)?);
        let outgoing = Outgoing {
            links: self.links.clone(),
            peer,
            address: address.to_owned(),
            interval: self.interval,
            pulse: Arc::clone(&self.pulse),
            wake: Arc::clone(&wake),
            status: Arc::clone(&self.status),
        };
        let thread = spawn(format!("hb>{peer}"), move || outgoing.run())?;
        Ok(Running { address: address.to_owned(), wake, thread })
    }

    fn halt(&self) -> Vec<JoinHandle<()>> {
        let mut threads = self.threads();
        self.stopped.store(true, Ordering::SeqCst);
        let outgoing = std::mem::take(&mut threads.outgoing);
        let incoming = std::mem::take(&mut threads.incoming);
        for running in outgoing.into_values().chain(incoming.into_values()) {
            threads.end(Some(running));
        }
        std::mem::take(&mut threads.ending)
    }

    fn threads(&self) -> MutexGuard<'_, Threads> {
        self.threads.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn status(&self) -> MutexGuard<'_, BTreeMap<NodeId, PeerLink>> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        // Does not wait for the threads: the last clone may be dropped on one of them.
        self.halt();
    }
}

impl Threads {
    fn end(&mut self, running: Option<Running>) {
        self.ending.retain(|thread| !thread.is_finished());
        if let Some(running) = running {
            running.wake.stop();
            self.ending.push(running.thread);
        }
    }
}

fn spawn(name: String, body: impl FnOnce() + Send + 'static) -> Result<JoinHandle<()>, Error> {
    thread::Builder::new()
        .name(name)
        .spawn(quorate_tasks::thread("heartbeats", body))
        .map_err(Error::System)
}
