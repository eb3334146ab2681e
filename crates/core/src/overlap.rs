//! The rules of the overlapped flush (R25 to R28): a standby stores WAL while the writer flushes it.
//!
//! ```text
//!   the writer's WAL   ════════════════════╪─────────────┤      ═ flushed   ─ only written
//!                                      delivered
//!   a standby's WAL    ═════════════╡ flushed
//!   its tail               start ╞═══════════════════╡ stored
//! ```
//!
//! The writer's node reads **early WAL** from PostgreSQL's file, and sends it to the standbys. Each
//! keeps it in its **tail**, a file that PostgreSQL does not read. Only the winner of an election
//! replays its tail.
//!
//! Early WAL may be wrong, although its checksums are right: PostgreSQL writes whole pages while other
//! processes still copy records into them. The bytes that its WAL sender **delivers** after the flush
//! are the true ones.

use std::collections::{BTreeMap, VecDeque};

use crate::limits::{TAIL_BYTES, TAIL_FRAME_HEADER, TAIL_UNANSWERED_MAX, UNCHECKED_WAL_MAX};
use crate::report::shared;
use crate::{Lsn, NodeId, Report, TimelineId};

/// The number of a run: consecutive early WAL for one standby. A tail holds one run.
pub type RunId = u64;

/// A writer's knowledge of its early WAL, for one term.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Overlap {
    fork: Lsn,
    delivered: Lsn,
    /// The early WAL from `delivered` on.
    unchecked: VecDeque<u8>,
    standbys: BTreeMap<NodeId, Standby>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Standby {
    is_linked: bool,
    /// The end of the WAL that its PostgreSQL has flushed.
    flushed: Lsn,
    /// The end of what its tail may hold. At first the fork, for a tail of an earlier term.
    sent: Lsn,
    runs: RunId,
    run: Option<Run>,
    /// The first byte that is wrong in its tail.
    wrong: Option<Lsn>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Run {
    start: Lsn,
    stored: Lsn,
    /// Its size in the tail.
    file_bytes: u64,
    /// Whether it may grow.
    is_open: bool,
}

impl Overlap {
    /// For a writer whose own WAL begins at `fork`, and is flushed up to `delivered`.
    pub fn new(fork: Lsn, delivered: Lsn) -> Self {
        Self { fork, delivered, unchecked: VecDeque::new(), standbys: BTreeMap::new() }
    }

    /// The end of the WAL that the WAL sender has delivered.
    pub fn delivered(&self) -> Lsn {
        self.delivered
    }

    /// Begins or ends the sending of early WAL to a standby. Its earlier answers no longer count.
    pub fn link(&mut self, node: NodeId, is_linked: bool) {
        let standby = self.standby(node);
        standby.is_linked = is_linked;
        standby.run = None;
    }

    /// Records what a standby's PostgreSQL has flushed. Replay prefers that to the tail.
    pub fn flushed(&mut self, node: NodeId, end: Lsn) {
        let standby = self.standby(node);
        standby.flushed = standby.flushed.max(end);
        if standby.flushed >= standby.sent {
            standby.wrong = None;
        }
    }

    /// Takes whole records of one segment, and returns the standbys that get them. `seen` is
    /// [`Self::delivered`] from before they were read.
    ///
    /// `None`: these bytes cannot be checked, and nobody may get them.
    pub fn offer(&mut self, seen: Lsn, start: Lsn, wal: &[u8]) -> Option<Vec<(NodeId, RunId)>> {
        let end = Lsn(start.0 + wal.len() as u64);
        let is_next = start.0 == self.delivered.0 + self.unchecked.len() as u64;
        let was_flushed = start < self.delivered && seen == self.delivered;
        let fits = end.bytes_since(self.delivered) <= UNCHECKED_WAL_MAX;
        if start <= self.fork || !fits || !(is_next || was_flushed && self.unchecked.is_empty()) {
            return None;
        }
        self.unchecked.extend(wal.iter().skip(self.delivered.bytes_since(start) as usize));
        let standbys = self.standbys.iter_mut();
        Some(standbys.filter_map(|(node, it)| Some((*node, it.take(start, end)?))).collect())
    }

    /// Records that a standby has flushed a run up to `end`.
    pub fn stored(&mut self, node: NodeId, id: RunId, end: Lsn) {
        let standby = self.standby(node);
        if let Some(run) = standby.run.as_mut().filter(|_| id == standby.runs) {
            run.stored = run.stored.max(end.min(standby.sent));
        }
    }

    /// Compares the WAL sender's next bytes with the early ones. Returns where they first differ.
    /// Early bytes that the WAL sender skips count as different.
    pub fn deliver(&mut self, start: Lsn, wal: &[u8]) -> Option<Lsn> {
        let new = wal.get(self.delivered.bytes_since(start) as usize..).unwrap_or_default();
        let differs = match start > self.delivered {
            true => (!self.unchecked.is_empty()).then_some(0),
            false => self.unchecked.iter().zip(new).position(|(early, real)| early != real),
        };
        let wrong = differs.map(|offset| Lsn(self.delivered.0 + offset as u64));
        let end = self.delivered.max(Lsn(start.0 + wal.len() as u64));
        let checked = end.bytes_since(self.delivered).min(self.unchecked.len() as u64);
        self.unchecked.drain(..checked as usize);
        self.delivered = end;
        let wrong = wrong?;
        for standby in self.standbys.values_mut() {
            if standby.sent > wrong && standby.sent > standby.flushed {
                standby.wrong.get_or_insert(wrong);
                standby.run = None;
            }
        }
        Some(wrong)
    }

    /// Up to where a standby holds WAL by its tail, if that continues its PostgreSQL's WAL.
    pub fn holds(&self, node: NodeId) -> Option<Lsn> {
        let standby = self.standbys.get(&node)?;
        standby.run.as_ref().filter(|run| standby.flushed >= run.start).map(|run| run.stored)
    }

    /// Whether commits need nothing from this standby's PostgreSQL at present.
    pub fn carries(&self, node: NodeId) -> bool {
        let keeps_up = |standby: &Standby| {
            standby.sent >= self.delivered && standby.run.as_ref().is_some_and(|run| run.is_open)
        };
        self.holds(node).is_some() && self.standbys.get(&node).is_some_and(keeps_up)
    }

    /// No commit after this position may be released (R25, R26).
    ///
    /// It is not enough to leave a standby with a wrong tail uncounted: the others would confirm the
    /// commit, and that standby could still win an election with its own version of it.
    pub fn limit(&self) -> Lsn {
        self.obstacle().map_or(self.delivered, |(_, limit)| limit)
    }

    /// The standby whose wrong tail holds commits back, and from where.
    pub fn obstacle(&self) -> Option<(NodeId, Lsn)> {
        let limits = self.standbys.iter();
        let limits = limits.filter_map(|(node, it)| Some((*node, it.wrong?.max(it.flushed))));
        limits.filter(|(_, limit)| *limit < self.delivered).min_by_key(|(_, limit)| *limit)
    }

    fn standby(&mut self, node: NodeId) -> &mut Standby {
        self.standbys.entry(node).or_insert(Standby {
            is_linked: false,
            flushed: Lsn(0),
            sent: self.fork,
            runs: 0,
            run: None,
            wrong: None,
        })
    }
}

impl Standby {
    /// The run in which the standby gets these bytes. A new run overwrites the tail, so it waits until
    /// PostgreSQL has everything that the tail may hold.
    fn take(&mut self, start: Lsn, end: Lsn) -> Option<RunId> {
        let frame = TAIL_FRAME_HEADER + end.bytes_since(start);
        if let Some(run) = &mut self.run {
            run.is_open &= start == self.sent
                && run.file_bytes + frame <= TAIL_BYTES
                && end.bytes_since(run.stored) <= TAIL_UNANSWERED_MAX;
        }
        if !self.run.as_ref().is_some_and(|run| run.is_open) {
            if !self.is_linked || self.flushed < self.sent {
                return None;
            }
            self.runs += 1;
            self.run = Some(Run { start, stored: start, file_bytes: 0, is_open: true });
        }
        self.run.as_mut()?.file_bytes += frame;
        self.sent = end;
        Some(self.runs)
    }
}

/// The WAL that a standby's tail holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct TailSpan {
    /// The timeline of the writer that sent it.
    pub timeline: TimelineId,
    /// Where its first record begins.
    pub start: Lsn,
    /// Where its last record ends.
    pub end: Lsn,
}

impl TailSpan {
    /// Up to where the tail continues the WAL of `own` (R27).
    ///
    /// `newest` is the newest timeline that the node knows, with its `history`. Its writer had every
    /// acknowledged commit, and PostgreSQL replays no WAL of an ancestor beyond the fork.
    pub fn extends(
        &self,
        own: &Report,
        newest: TimelineId,
        history: &[(TimelineId, Lsn)],
    ) -> Option<Lsn> {
        let end = self.end.min(shared(self.timeline, newest, history));
        (own.owner() == self.timeline && (self.start..end).contains(&own.lsn)).then_some(end)
    }
}

/// Where two nodes' WAL must be compared, if it is the same up to `end` by its positions (R28).
///
/// A replayed tail ends at most [`UNCHECKED_WAL_MAX`] after its first wrong byte, in the same segment.
pub fn seam_start(end: Lsn, segment_bytes: u64) -> Lsn {
    let last = end.0.saturating_sub(1);
    Lsn(end.0.saturating_sub(UNCHECKED_WAL_MAX).max(last - last % segment_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Term;

    fn n2() -> NodeId {
        NodeId::new("n2").unwrap()
    }

    /// The writer and n2 have flushed up to 100, and n2 was sent `abcd` from there on.
    fn sent() -> Overlap {
        let mut overlap = Overlap::new(Lsn(50), Lsn(100));
        overlap.link(n2(), true);
        overlap.flushed(n2(), Lsn(100));
        assert_eq!(overlap.offer(Lsn(100), Lsn(100), b"abcd"), Some(vec![(n2(), 1)]));
        overlap
    }

    #[test]
    fn a_commit_needs_the_answer_and_the_writers_flush() {
        let mut overlap = sent();
        overlap.stored(n2(), 1, Lsn(104));
        assert_eq!((overlap.holds(n2()), overlap.limit()), (Some(Lsn(104)), Lsn(100)));
        assert_eq!(overlap.deliver(Lsn(98), b"..ab"), None);
        assert_eq!(overlap.limit(), Lsn(102));
        assert!(overlap.carries(n2()));
        assert_eq!(overlap.deliver(Lsn(102), b"cdef"), None);
        assert!(!overlap.carries(n2()), "the tail lacks the last two bytes");
    }

    #[test]
    fn a_wrong_tail_holds_commits_until_postgresql_has_the_right_bytes() {
        for (start, real, wrong) in [(100, &b"abXd"[..], 102), (103, b"d", 100)] {
            let mut overlap = sent();
            overlap.stored(n2(), 1, Lsn(104));
            assert_eq!(overlap.deliver(Lsn(start), real), Some(Lsn(wrong)));
            overlap.link(n2(), true);
            assert_eq!(overlap.obstacle(), Some((n2(), Lsn(wrong))));
            assert_eq!(overlap.offer(Lsn(104), Lsn(104), b"ef"), Some(vec![]));
            overlap.deliver(Lsn(104), b"ef");
            overlap.flushed(n2(), Lsn(103));
            assert_eq!((overlap.holds(n2()), overlap.limit()), (None, Lsn(103)));
            overlap.flushed(n2(), Lsn(104));
            assert_eq!(overlap.limit(), Lsn(106));
        }
    }

    #[test]
    fn bytes_that_cannot_be_compared_are_not_sent() {
        let mut overlap = sent();
        assert_eq!(overlap.offer(Lsn(100), Lsn(105), b"f"), None, "after a gap");
        assert_eq!(overlap.offer(Lsn(100), Lsn(102), b"cd"), None, "a second version");
        let long = vec![0; UNCHECKED_WAL_MAX as usize];
        assert_eq!(overlap.offer(Lsn(100), Lsn(104), &long), None);
        overlap.deliver(Lsn(100), b"abcdef");
        assert_eq!(overlap.offer(Lsn(100), Lsn(104), b"eXg"), None, "read before their flush");
        assert_eq!(overlap.offer(Lsn(106), Lsn(104), b"efg"), Some(vec![(n2(), 1)]));
        assert_eq!(overlap.deliver(Lsn(106), b"X"), Some(Lsn(106)));
    }

    #[test]
    fn a_full_tail_begins_again_once_postgresql_has_all_of_it() {
        let mut overlap = sent();
        overlap.deliver(Lsn(100), b"abcd");
        let (piece, mut at, mut file_bytes) = (vec![7; 100_000], Lsn(104), TAIL_FRAME_HEADER + 4);
        let mut next = |overlap: &mut Overlap| {
            let takers = overlap.offer(at, at, &piece).unwrap();
            overlap.deliver(at, &piece);
            at = overlap.delivered();
            overlap.stored(n2(), 1, at);
            takers.first().map(|(_, run)| *run)
        };
        while next(&mut overlap) == Some(1) {
            file_bytes += TAIL_FRAME_HEADER + 100_000;
        }
        assert!((TAIL_BYTES - 101_000..=TAIL_BYTES).contains(&file_bytes));
        let end = overlap.holds(n2()).unwrap();
        overlap.flushed(n2(), Lsn(end.0 - 1));
        assert_eq!(next(&mut overlap), None);
        overlap.flushed(n2(), end);
        assert_eq!(next(&mut overlap), Some(2));
        assert_eq!(overlap.holds(n2()), None, "PostgreSQL has not reached the new run");
    }

    #[test]
    fn a_tail_counts_where_it_continues_the_wal_and_up_to_a_later_fork() {
        let tail = TailSpan { timeline: TimelineId(2), start: Lsn(100), end: Lsn(200) };
        let forks = [(TimelineId(1), Lsn(50)), (TimelineId(2), Lsn(170))];
        let extends = |timeline, lsn, newest: u32| {
            let own = Report {
                term: Term(9),
                timeline: TimelineId(timeline),
                lsn: Lsn(lsn),
                forks: forks[..timeline as usize - 1].to_vec(),
            };
            tail.extends(&own, TimelineId(newest), &forks[..newest as usize - 1]).map(|end| end.0)
        };
        assert_eq!(extends(2, 100, 2), Some(200));
        assert_eq!(extends(2, 99, 2), None);
        assert_eq!(extends(2, 200, 2), None);
        assert_eq!(extends(1, 150, 2), None);
        assert_eq!(extends(2, 150, 3), Some(170));
        assert_eq!(extends(3, 180, 3), None);
    }

    #[test]
    fn a_seam_stays_within_one_segment() {
        const SEGMENT: u64 = 1 << 24;
        assert_eq!(seam_start(Lsn(SEGMENT + 10), SEGMENT), Lsn(SEGMENT));
        assert_eq!(seam_start(Lsn(SEGMENT), SEGMENT), Lsn(SEGMENT - UNCHECKED_WAL_MAX));
    }
}
