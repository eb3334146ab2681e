//! Hosts: their disks and clocks, which survive a restart, and their processes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_core::disk::{Mark, Register};
use quorate_core::state::NodeKind;
use quorate_core::{Moment, NodeId, Term};

use crate::agent::Agent;
use crate::event::Event;
use crate::raft::Stored;
use crate::server::{Data, Server};
use crate::world::At;

/// A host, with everything that survives its processes, and the processes.
#[derive(Debug)]
pub(crate) struct Host {
    pub(crate) name: NodeId,
    pub(crate) kind: NodeKind,
    /// Whether it has power.
    pub(crate) up: bool,
    pub(crate) clock: Clock,
    pub(crate) disk: Disk,
    pub(crate) agent: Option<Agent>,
    pub(crate) server: Option<Server>,
    /// Counts the processes so far. Each event names its process by this number.
    pub(crate) lives: u64,
    /// Events that wait because the process or the host is frozen.
    pub(crate) deferred: Vec<Event>,
    pub(crate) agent_stopped: bool,
    pub(crate) suspended: bool,
}

/// A host's clock: the time since the host's start, slightly fast or slow.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Clock {
    pub(crate) base: u64,
    pub(crate) from: At,
    pub(crate) permille: i16,
}

impl Clock {
    pub(crate) fn read(self, now: At) -> Moment {
        let passed = now - self.from;
        let drift = (i128::from(passed) * i128::from(self.permille) / 1000) as i64;
        Moment(self.base + passed.saturating_add_signed(drift))
    }

    /// Restarts at zero, as `CLOCK_BOOTTIME` does after a power failure.
    pub(crate) fn restart(&mut self, now: At) {
        *self = Self { base: 0, from: now, ..*self };
    }

    /// Continues at another rate.
    pub(crate) fn change(&mut self, now: At, permille: i16) {
        *self = Self { base: self.read(now).0, from: now, permille };
    }
}

/// A host's disk.
#[derive(Debug, Default)]
pub(crate) struct Disk {
    pub(crate) promise: Option<Term>,
    pub(crate) mark: Mark,
    pub(crate) register: Register,
    pub(crate) raft: Stored,
    pub(crate) data: Data,
    pub(crate) stalled: Option<At>,
    pub(crate) full: bool,
    /// Whether the promise file is lost before the next start.
    pub(crate) forgets: bool,
    /// The end of the last write of the Raft log. Later writes must not overtake it.
    pub(crate) raft_until: At,
    /// Writes that wait for a stalled disk.
    pub(crate) waiting: Vec<Event>,
}

/// The network between hosts.
#[derive(Debug, Default)]
pub(crate) struct Network {
    pub(crate) cut: BTreeSet<(usize, usize)>,
    pub(crate) slow: BTreeMap<usize, Duration>,
    /// Nodes whose Raft messages are lost in both directions.
    pub(crate) mute: BTreeSet<usize>,
    pub(crate) lossy: u16,
}

impl Host {
    /// Whether Quorate is frozen on this host.
    pub(crate) fn is_frozen(&self) -> bool {
        self.suspended || self.agent_stopped
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::Moment;
    use quorate_core::Term;
    use quorate_core::document::Document;
    use quorate_core::health::BeatAnswer;
    use quorate_scenario::Shape;

    use crate::event::Message;
    use crate::flaw::Flaw;
    use crate::trace::Trace;
    use crate::world::{SECOND, World};

    /// An answer to a heartbeat from before the power failure has a time of the old clock, years
    /// ahead of the new one.
    #[test]
    fn a_clock_restarts_after_a_power_failure() {
        let shape = Shape { data: 3, witness: false };
        let mut world = World::new(shape, Document::default(), 1, Flaw::None, Trace::default());
        while world.step(10 * SECOND) {}
        let before = world.moment(0);
        let life = world.hosts[0].lives;
        world.end_host(0);
        while world.step(12 * SECOND) {}
        world.start(0);
        assert_eq!(world.moment(0), Moment(2 * SECOND));
        let name = world.hosts[1].name;
        let mut heard = |life| {
            let answer = BeatAnswer { term: Term(1), granted: true, lease_ms: None, log_end: None };
            world.agent_hears(1, 0, Message::BeatAnswer { answer, sent: (life, before) });
            let now = world.moment(0);
            let peers = world.hosts[0].agent.as_ref().unwrap().table.peers(now);
            peers.get(&name).is_some_and(|peer| peer.heard.is_some())
        };
        assert!(!heard(life), "this is an answer to the process that died with the host");
        assert!(heard(life + 1));
    }
}
