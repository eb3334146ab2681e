//! The overlapped flush. For the production rules, a record is one byte. No record is torn: the model
//! check covers that.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::overlap::{Overlap, RunId, TailSpan};
use quorate_core::{Lsn, Moment, NodeId, Report, Term, TimelineId};

use super::Aggregator;
use crate::event::{AgentEvent, Event, Message};
use crate::flaw::Flaw;
use crate::server::records;
use crate::wal::{Point, lsn};
use crate::world::World;

/// How long WAL for a standby's PostgreSQL gathers while commits need only its tail.
pub(super) const STREAM_PAUSE: Duration = Duration::from_millis(10);

/// A writer's early WAL.
#[derive(Debug)]
pub(super) struct Early {
    overlap: Overlap,
    /// The number of records that were read.
    read: u64,
    /// Each standby's run, and the number of records before it.
    runs: BTreeMap<NodeId, (RunId, u64)>,
}

/// A run from its beginning, on its way or on a standby's disk.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Tail {
    timeline: TimelineId,
    run: RunId,
    start: u64,
    end: Point,
}

impl Aggregator {
    /// Compares the flushed records, and returns up to where commits may be released.
    pub(super) fn early_limit(&mut self, flaw: Flaw) -> u64 {
        let Some(Early { overlap, .. }) = &mut self.early else { return u64::MAX };
        let delivered = overlap.delivered();
        overlap.deliver(delivered, &vec![0; Lsn(self.own).bytes_since(delivered) as usize]);
        for (node, link) in &self.links {
            overlap.flushed(*node, Lsn(link.flushed.unwrap_or_default()));
        }
        if flaw == Flaw::ReleasedUnflushed { u64::MAX } else { overlap.limit().0 }
    }

    /// The number of records that a standby holds by its tail.
    pub(super) fn in_tail(&self, node: NodeId) -> u64 {
        self.early.as_ref().and_then(|early| early.overlap.holds(node)).map_or(0, |end| end.0)
    }

    /// Whether the stream to this standby rests.
    pub(super) fn pauses(&self, node: NodeId, now: Moment) -> bool {
        self.early.as_ref().is_some_and(|early| early.overlap.carries(node))
            && self.links.get(&node).is_some_and(|link| now.since(link.sent_at) < STREAM_PAUSE)
    }

    pub(super) fn link_tail(&mut self, node: NodeId) {
        self.early.iter_mut().for_each(|early| early.overlap.link(node, true));
    }
}

impl World {
    /// Sends the records that a writer has just written.
    pub(crate) fn send_early(&mut self, node: usize, end: Point) {
        let is_frozen = self.hosts[node].is_frozen();
        let Some(agent) = self.agent(node).filter(|_| !is_frozen) else { return };
        let Some(reign) = agent.reign.as_ref().filter(|_| agent.state.document().overlaps()) else {
            return;
        };
        let (timeline, aggregator) = (reign.timeline, &mut agent.aggregator);
        let early = aggregator.early.get_or_insert_with(|| {
            let mut overlap = Overlap::new(Lsn(records(reign.fork)), Lsn(aggregator.own));
            aggregator.links.keys().for_each(|node| overlap.link(*node, true));
            Early { overlap, read: 0, runs: BTreeMap::new() }
        });
        let seen = early.overlap.delivered();
        let start = early.read.max(seen.0);
        let wal = vec![0; end.depth.saturating_sub(start) as usize];
        let Some(takers) = early.overlap.offer(seen, Lsn(start), &wal) else { return };
        early.read = end.depth;
        let mut messages = Vec::new();
        for (name, run) in takers {
            let begun = early.runs.entry(name).or_default();
            *begun = if begun.0 == run { *begun } else { (run, start) };
            let tail = Tail { timeline, run, start: begun.1, end };
            let link = aggregator.links.get(&name);
            messages.extend(link.map(|link| (name, Message::Early { stream: link.stream, tail })));
        }
        for (name, message) in messages {
            if let Some(to) = self.index(name) {
                self.send(node, to, message);
            }
        }
    }

    /// A standby begins to write early WAL.
    pub(super) fn receive_early(&mut self, node: usize, stream: u64, tail: Tail) {
        let wait = self.some_us(300, 3_000);
        let Some(life) = self.agent(node).map(|agent| agent.life) else { return };
        let what = AgentEvent::TailFlushed { stream, tail };
        self.disk_event(node, wait, Event::Agent { node, life, what });
    }

    /// It has flushed that, and answers unless its stream is closed.
    pub(super) fn tail_flushed(&mut self, node: usize, stream: u64, tail: Tail) {
        let open = self.agent(node).and_then(|agent| agent.stream.as_ref());
        let Some(writer) = open.filter(|it| it.id == stream).map(|it| it.writer) else { return };
        let stored = &mut self.hosts[node].disk.data.tail;
        // Messages overtake each other here, which they cannot on a real link.
        let order = |tail: &Tail| (tail.timeline, tail.run, tail.end.depth);
        if stored.is_none_or(|stored| order(&stored) < order(&tail)) {
            *stored = Some(tail);
            self.send(node, writer, Message::Stored { run: tail.run, stream, end: tail.end.depth });
        }
    }

    pub(super) fn tail_stored(
        &mut self,
        node: usize,
        standby: NodeId,
        run: (u64, RunId),
        end: u64,
    ) {
        let Some(Aggregator { links, early: Some(early), .. }) =
            self.agent(node).map(|it| &mut it.aggregator)
        else {
            return;
        };
        if links.get(&standby).is_some_and(|link| link.stream == run.0) {
            early.overlap.stored(standby, run.1, Lsn(end));
            self.release_commits(node);
        }
    }

    /// The end of a standby's WAL with its tail, if that continues it.
    fn tail_end(&self, node: usize) -> Option<Point> {
        let data = &self.hosts[node].disk.data;
        let Tail { timeline, start, end, .. } = data.tail?;
        let span = TailSpan { timeline, start: lsn(start), end: lsn(end.depth) };
        let reach = span.extends(&data.report(Term::default()), data.timeline, &data.forks)?;
        Some(self.tree.prefix(end, records(reach)))
    }

    pub(super) fn report_with_tail(&self, node: usize, term: Term) -> Report {
        let own = self.hosts[node].disk.data.report(term);
        let end = self.tail_end(node).filter(|_| self.flaw != Flaw::TailUnreported);
        Report { lsn: end.map_or(own.lsn, |end| lsn(end.depth)), ..own }
    }

    /// The winner of an election replays its tail.
    pub(super) fn replay_tail(&mut self, node: usize) {
        let Some(end) = self.tail_end(node).filter(|_| self.flaw != Flaw::TailUnreplayed) else {
            return;
        };
        if self.hosts[node].disk.data.end.is_none_or(|own| !self.tree.continues(end, own)) {
            self.checks.fail(self.now, "a tail was replayed that does not continue the WAL");
        }
        self.trace.say(self.now, node, "replays its tail");
        self.hosts[node].disk.data.end = Some(end);
    }
}
