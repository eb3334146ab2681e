//! The overlapped flush in the model. A record is one byte, its id, and the production code decides
//! what is sent, counted, released and reported.

use quorate_core::overlap::{Overlap, RunId, TailSpan};
use quorate_core::{Lsn, Report, TimelineId};

use super::world::{Node, Process, Record, World, index, name};
use super::{Flaw, Happening};

/// Added to the id of a record that was read before it was complete.
const TORN: u8 = 50;

/// A writer's early WAL. A crash loses this state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Early {
    pub(crate) overlap: Overlap,
    /// The number of records that were read.
    read: u8,
    /// For each standby: the records on their way, with their runs and positions.
    queues: Vec<Vec<(RunId, u8, Record)>>,
}

impl Early {
    pub(crate) fn new(writer: &Node, nodes: usize) -> Self {
        let fork = writer.forks.last().map_or(0, |fork| fork.1);
        let read = writer.wal.len() as u8;
        Self { overlap: Overlap::new(at(fork), at(read)), read, queues: vec![Vec::new(); nodes] }
    }

    /// Counts a standby's feedback.
    pub(crate) fn flushed(&mut self, standby: usize, end: u8) {
        self.overlap.flushed(name(standby), at(end));
    }

    /// What a standby holds by its tail.
    pub(crate) fn holds(&self, standby: usize) -> u8 {
        self.overlap.holds(name(standby)).map_or(0, |end| end.0 as u8)
    }

    pub(crate) fn limit(&self, flaw: Flaw) -> u64 {
        match flaw {
            Flaw::ReleasedUnflushed => u64::MAX,
            Flaw::WrongTailOnlyUncounted => self.overlap.delivered().0,
            _ => self.overlap.limit().0,
        }
    }
}

/// A standby's tail. It survives crashes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Tail {
    run: RunId,
    line: u32,
    start: u8,
    records: Vec<Record>,
}

fn at(records: u8) -> Lsn {
    Lsn(u64::from(records))
}

pub(crate) fn actions(world: &World, i: usize, actions: &mut Vec<Happening>) {
    let node = &world.nodes[i];
    if node.own.is_some() {
        actions.extend([Happening::Flush(i), Happening::Deliver(i), Happening::ReadEarly(i)]);
        if world.tears > 0 {
            actions.push(Happening::ReadTorn(i));
        }
    }
    if node.up {
        actions.push(Happening::Store(i));
    }
    if node.answer.is_some() {
        actions.push(Happening::Answer(i));
    }
}

/// The writer's WAL sender passes on all that is flushed.
pub(crate) fn deliver(writer: &mut Node) -> Option<()> {
    let flushed: Vec<u8> = writer.flushed().iter().map(|record| record.1).collect();
    writer.own.as_mut()?.early.as_mut()?.overlap.deliver(Lsn(0), &flushed);
    Some(())
}

/// The writer's node reads its next record, and sends it.
pub(crate) fn read(world: &mut World, flaw: Flaw, i: usize, is_torn: bool) -> Option<()> {
    let node = &mut world.nodes[i];
    let flushed = node.flushed().len();
    let early = node.own.as_mut()?.early.as_mut()?;
    let mut record = *node.wal.get(early.read as usize)?;
    if is_torn {
        // A record is complete before its flush.
        (early.read as usize >= flushed).then_some(())?;
        world.tears -= 1;
        record.1 += TORN;
    }
    let start = early.read;
    let takers = early.overlap.offer(early.overlap.delivered(), at(start), &[record.1])?;
    early.read += 1;
    for (standby, run) in takers {
        let run = if flaw == Flaw::TailOverwritten { run + u64::from(start) * 100 } else { run };
        early.queues[index(standby)].push((run, start, record));
    }
    Some(())
}

/// A standby flushes the next early record to its tail, and answers.
pub(crate) fn store(world: &mut World, flaw: Flaw, i: usize) -> Option<()> {
    let (from, term) = match flaw {
        Flaw::TailAfterPromise => (0, 1),
        _ => world.nodes[i].feed?,
    };
    let writer = Some(&mut world.nodes[from as usize]).filter(|it| it.reigns_in(term))?;
    let line = writer.line;
    let queue = &mut writer.own.as_mut()?.early.as_mut()?.queues[i];
    let (run, start, record) = (!queue.is_empty()).then(|| queue.remove(0))?;
    let node = &mut world.nodes[i];
    node.tail.take_if(|tail| (tail.run, tail.line) != (run, line));
    node.tail.get_or_insert(Tail { run, line, start, records: Vec::new() }).records.push(record);
    node.answer = Some((from, term, run % 100, start + 1));
    Some(())
}

/// A standby's answer arrives. Returns the writer.
pub(crate) fn answer(world: &mut World, i: usize) -> Option<usize> {
    let (from, term, run, end) = world.nodes[i].answer.take()?;
    let writer = &mut world.nodes[from as usize];
    if writer.reigns_in(term) {
        writer.own.as_mut()?.early.as_mut()?.overlap.stored(name(i), run, at(end));
    }
    Some(from as usize)
}

/// A standby has attached to the writer.
pub(crate) fn link(world: &mut World, flaw: Flaw, i: usize, writer: usize) {
    if flaw == Flaw::TailDroppedAtFollow {
        world.nodes[i].tail = None;
    }
    if let Some(early) = world.nodes[writer].own.as_mut().and_then(|own| own.early.as_mut()) {
        early.overlap.link(name(i), true);
        early.queues[i].clear();
    }
}

/// The records of the tail that continue a node's WAL.
fn continuation(node: &Node, flaw: Flaw) -> &[Record] {
    let Some(tail) = node.tail.as_ref().filter(|_| node.process == Process::Standby) else {
        return &[];
    };
    let (timeline, end) = (TimelineId(tail.line), tail.start + tail.records.len() as u8);
    let span = TailSpan { timeline, start: at(tail.start), end: at(end) };
    let own = node.report(0);
    let newest = if flaw == Flaw::TailBeyondFork { timeline } else { own.timeline };
    span.extends(&own, newest, &own.forks).map_or(&[], |end| {
        let skipped = tail.start as usize;
        &tail.records[node.wal.len() - skipped..end.0 as usize - skipped]
    })
}

/// A node's report, with its tail.
pub(crate) fn report(node: &Node, flaw: Flaw, term: u8) -> Report {
    let more = if flaw == Flaw::TailUnreported { 0 } else { continuation(node, flaw).len() };
    Report { lsn: Lsn((node.wal.len() + more) as u64), ..node.report(term) }
}

/// The winner of an election replays its tail.
pub(crate) fn replay(node: &mut Node, flaw: Flaw) {
    if flaw != Flaw::TailUnreplayed {
        let more = continuation(node, flaw).to_vec();
        node.wal.extend(more);
    }
}

/// Whether every standby's WAL is a prefix of that of the writer which it follows.
pub(crate) fn standbys_are_alike(world: &World) -> bool {
    world.nodes.iter().all(|node| {
        let Some((from, term)) = node.feed.filter(|_| world.overlaps) else { return true };
        let writer = &world.nodes[from as usize];
        !writer.reigns_in(term) || writer.wal.starts_with(&node.wal)
    })
}
