//! The aggregator's part in the overlapped flush. The rules are those of [`quorate_core::overlap`].

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quorate_core::overlap::{Overlap, RunId};
use quorate_core::{Lsn, NodeId, Term, TimelineId};
use quorate_wal::tail::Frame;
use tokio::sync::Notify;

use super::{Aggregator, Inner};
use crate::trials::{Trials, Verdict};
use crate::{Stored, limits};

/// The early WAL of a term. It stays until the term ends, because tails do.
#[derive(Debug)]
pub(super) struct Early {
    pub(super) overlap: Overlap,
    pub(super) trials: Trials,
    timeline: TimelineId,
    outboxes: BTreeMap<NodeId, Outbox>,
    /// The position at which a wrong tail holds commits back, and since when.
    obstructed: Option<(Lsn, Instant)>,
}

/// The frames for one standby that its link has not taken yet.
#[derive(Debug)]
struct Outbox {
    /// Random. Identifies the link, and is added to the numbers of its runs.
    salt: u64,
    run: RunId,
    frames: Vec<u8>,
    filled: Arc<Notify>,
}

impl Early {
    /// Ends a standby's link for early WAL.
    pub(super) fn unlink(&mut self, node: NodeId) {
        self.overlap.link(node, false);
        if let Some(outbox) = self.outboxes.remove(&node) {
            outbox.filled.notify_one();
        }
    }
}

impl Aggregator {
    /// Prepares this term for early WAL. Returns false until the virtual standby streams.
    pub fn begin_overlap(&self, term: Term, timeline: TimelineId, fork: Lsn) -> bool {
        let mut inner = self.lock();
        let Some(own) = inner.own.filter(|_| inner.term == term) else { return false };
        if inner.early.is_none() {
            let mut overlap = Overlap::new(fork, own);
            for (node, link) in &inner.links {
                overlap.flushed(*node, link.positions.unwrap_or_default().flush);
            }
            let (trials, outboxes) = (Trials::new(), BTreeMap::new());
            inner.early = Some(Early { overlap, trials, timeline, outboxes, obstructed: None });
        }
        true
    }

    /// The end of the WAL that the writer's WAL sender has delivered, in a term with early WAL.
    pub fn delivered(&self, term: Term) -> Option<Lsn> {
        Some(self.lock().early_of(term)?.overlap.delivered())
    }

    /// Whether the overlap pays in this term, or is on trial.
    pub(crate) fn wants_early_wal(&self, term: Term) -> bool {
        self.lock().early_of(term).is_some_and(|early| early.trials.reads())
    }

    /// Waits for that.
    pub(crate) async fn until_early_wal_is_wanted(&self, term: Term) {
        while !self.wants_early_wal(term) {
            self.early_wanted.notified().await;
        }
    }

    /// Sends whole records to the standbys, unless a trial only times them. Returns false if they must
    /// be read again, see [`Overlap::offer`].
    pub fn offer(&self, term: Term, seen: Lsn, start: Lsn, wal: &[u8]) -> bool {
        #[cfg(feature = "sabotage")]
        let wal = &crate::sabotage::tear(wal)[..];
        let mut inner = self.lock();
        let Some(early) = inner.early_of(term) else { return false };
        let takers = match early.trials.overlaps() {
            true => early.overlap.offer(seen, start, wal),
            false => Some(Vec::new()),
        };
        let Some(takers) = takers else { return false };
        let end = Lsn(start.0 + wal.len() as u64);
        if Some(end) > self.quorum().flush {
            early.trials.written(end, self.now());
        }
        for (node, run) in takers {
            let Some(outbox) = early.outboxes.get_mut(&node) else { continue };
            if std::mem::replace(&mut outbox.run, run) != run {
                outbox.frames.clear();
            }
            let run = run.wrapping_add(outbox.salt);
            Frame { run, timeline: early.timeline, start, wal }.put(&mut outbox.frames);
            outbox.filled.notify_one();
        }
        true
    }

    /// Takes WAL from the writer's WAL sender: it is flushed, and its bytes are final. Only the
    /// virtual standby of this term's server may call this.
    pub fn deliver(&self, start: Lsn, wal: &[u8]) {
        let mut inner = self.lock();
        let wrong = inner.early.as_mut().and_then(|early| early.overlap.deliver(start, wal));
        self.raise_own(&mut inner, Lsn(start.0 + wal.len() as u64));
        self.release(&mut inner);
        self.end_pauses(&inner);
        let trials = inner.early.as_mut().map(|early| &mut early.trials);
        let verdict = trials.and_then(|trials| self.count_flush(trials, wal.len()));
        drop(inner);
        if let Some(verdict @ Verdict { with, without }) = verdict {
            tracing::debug!(?with, ?without, pays = verdict.pays(), "tried the overlapped flush");
        }
        if let Some(at) = wrong {
            tracing::info!(
                %at,
                "early WAL differs from the flushed WAL: commits wait until the standbys' \
                 PostgreSQL has the right bytes"
            );
        }
    }

    fn count_flush(&self, trials: &mut Trials, bytes: usize) -> Option<Verdict> {
        #[cfg(feature = "sabotage")]
        if crate::sabotage::skips_trials() {
            return None;
        }
        let was_reading = trials.reads();
        let verdict = trials.flushed(bytes, self.now());
        if trials.reads() && !was_reading {
            self.early_wanted.notify_one();
        }
        verdict
    }

    /// The standby whose wrong tail holds commits back, and for how long this caller has seen no
    /// progress (R26).
    pub fn obstacle(&self) -> Option<(NodeId, Duration)> {
        let mut inner = self.lock();
        let early = inner.early.as_mut()?;
        let obstacle = early.overlap.obstacle();
        early.obstructed.take_if(|(at, _)| obstacle.is_none_or(|(_, limit)| limit != *at));
        let (node, limit) = obstacle?;
        Some((node, early.obstructed.get_or_insert((limit, Instant::now())).1.elapsed()))
    }

    /// Sends WAL to the standbys' PostgreSQL without pauses for a while, because somebody waits for
    /// its replay.
    pub fn hurry(&self) {
        let now = self.now();
        if self.hurried.swap((now + limits::HURRY_FOR).0, Ordering::Relaxed) < now.0 {
            self.needed.notify_waiters();
        }
    }

    /// Lets WAL for a standby's PostgreSQL gather, while commits need only its tail.
    pub(crate) async fn pause_stream(&self, node: NodeId) {
        let needed = self.needed.notified();
        let is_carried = self.lock().early.as_ref().is_some_and(|it| it.overlap.carries(node));
        if is_carried && self.hurried.load(Ordering::Relaxed) < self.now().0 {
            let _ = tokio::time::timeout(limits::STREAM_PAUSE, needed).await;
        }
    }

    fn end_pauses(&self, inner: &Inner) {
        let Some(early) = &inner.early else { return };
        if early.outboxes.keys().any(|node| !early.overlap.carries(*node)) {
            self.needed.notify_waiters();
        }
    }

    /// Begins to collect early WAL for a standby, in place of an older link. `None` unless it streams
    /// in this term (R4).
    pub fn attach_tail(self: &Arc<Self>, node: NodeId, term: Term) -> Option<TailGuard> {
        let mut inner = self.lock();
        inner.links.get(&node)?;
        let early = inner.early_of(term)?;
        early.unlink(node);
        early.overlap.link(node, true);
        // The last verdict did not know this standby.
        early.trials = Trials::new();
        self.early_wanted.notify_one();
        let (salt, filled) = (RandomState::new().hash_one(node), Arc::new(Notify::new()));
        let outbox = Outbox { salt, run: 0, frames: Vec::new(), filled: Arc::clone(&filled) };
        early.outboxes.insert(node, outbox);
        Some(TailGuard { aggregator: Arc::clone(self), node, salt, filled })
    }
}

impl Inner {
    fn early_of(&mut self, term: Term) -> Option<&mut Early> {
        self.early.as_mut().filter(|_| self.term == term)
    }
}

/// A link for early WAL. Dropping it ends the count of that tail.
#[derive(Debug)]
pub struct TailGuard {
    aggregator: Arc<Aggregator>,
    node: NodeId,
    salt: u64,
    filled: Arc<Notify>,
}

impl TailGuard {
    /// Waits for frames, and exchanges them for the empty `frames`. `None` when the link is over.
    pub(crate) async fn next(&self, frames: &mut Vec<u8>) -> Option<()> {
        while frames.is_empty() {
            self.filled.notified().await;
            let mut inner = self.aggregator.lock();
            std::mem::swap(
                &mut self.live(&mut inner)?.outboxes.get_mut(&self.node)?.frames,
                frames,
            );
        }
        Some(())
    }

    /// Counts the standby's answer.
    pub(crate) fn stored(&self, (run, end): Stored, answers_reads: bool) {
        if answers_reads {
            self.aggregator.hurry();
        }
        let mut inner = self.aggregator.lock();
        if let Some(early) = self.live(&mut inner) {
            early.overlap.stored(self.node, run.wrapping_sub(self.salt), end);
            self.aggregator.release(&mut inner);
        }
    }

    fn live<'a>(&self, inner: &'a mut Inner) -> Option<&'a mut Early> {
        let is_ours = |outbox: &Outbox| outbox.salt == self.salt;
        inner.early.as_mut().filter(|early| early.outboxes.get(&self.node).is_some_and(is_ours))
    }
}

impl Drop for TailGuard {
    fn drop(&mut self) {
        if let Some(early) = self.live(&mut self.aggregator.lock()) {
            early.unlink(self.node);
            self.aggregator.needed.notify_waiters();
        }
    }
}
