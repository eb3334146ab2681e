//! Computes up to which position commits are safe, from the feedback of standbys and the commit
//! rule.
//!
//! It does no IO, and does not check whether a rule or a term is right (R6).
//!
//! Invariants: a position is released only in an open term, from links attached in that term, under
//! the present rule. Within a term, released positions only grow.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use quorate_core::lag::{Behind, Ends};
use quorate_core::{Lsn, Moment, NodeId, Rule, Term};
use tokio::sync::{Notify, oneshot, watch};

mod early;
use early::Early;
pub use early::TailGuard;

/// The positions of one copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Positions {
    /// Written to the operating system.
    pub write: Lsn,
    /// Flushed to disk.
    pub flush: Lsn,
    /// Replayed.
    pub apply: Lsn,
}

impl Positions {
    /// The higher position of each level. Both must be of one history.
    fn furthest(self, other: Self) -> Self {
        Self {
            write: self.write.max(other.write),
            flush: self.flush.max(other.flush),
            apply: self.apply.max(other.apply),
        }
    }
}

/// The stage that a commit can wait for: PostgreSQL's `remote_write`, `on` and `remote_apply`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Level {
    /// Written on a commit set.
    Write,
    /// Flushed on a commit set.
    Flush,
    /// Replayed on a commit set.
    Apply,
}

/// The released position. Nothing is released while `open` is false: then all three are `None`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Quorum {
    /// The term it belongs to.
    pub term: Term,
    /// Whether the term is begun and not fenced.
    pub open: bool,
    /// Written on a commit set.
    pub write: Option<Lsn>,
    /// Flushed on a commit set.
    pub flush: Option<Lsn>,
    /// Replayed on a commit set.
    pub apply: Option<Lsn>,
}

impl Quorum {
    /// The released position of a level.
    pub fn at(&self, level: Level) -> Option<Lsn> {
        match level {
            Level::Write => self.write,
            Level::Flush => self.flush,
            Level::Apply => self.apply,
        }
    }
}

/// Everything that the aggregator knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// The released position.
    pub quorum: Quorum,
    /// Generation of the rule in force.
    pub rule_generation: Option<u64>,
    /// End of WAL that the virtual standby received.
    pub own: Option<Lsn>,
    /// Nodes with a live link, `None` until the node has reported its positions.
    pub links: BTreeMap<NodeId, Option<Heard>>,
}

/// A node's last feedback over its link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Heard {
    /// Its positions.
    pub at: Positions,
    /// How long ago it came. An idle standby sends feedback every second.
    pub silent: Duration,
}

/// How far a node is behind what is flushed on the writer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Lagging {
    /// In WAL that has reached it.
    pub arrival: Behind,
    /// In WAL that is on its disk.
    pub disk: Behind,
    /// In WAL that it has replayed.
    pub replay: Behind,
}

/// Collects positions and releases what a commit set holds. Cheap; shared by all links of a writer.
#[derive(Debug)]
pub struct Aggregator {
    inner: Mutex<Inner>,
    /// The beginning of its clock.
    begun: Instant,
    released: watch::Sender<Quorum>,
    is_withheld: AtomicBool,
    /// Ends the pauses of the standbys' streams.
    needed: Notify,
    /// Wakes the reader of early WAL.
    early_wanted: Notify,
    /// The moment until which somebody may wait for replay on the standbys.
    hurried: AtomicU64,
    /// Milliseconds between two positions that PostgreSQL learns.
    commit_delay_ms: AtomicU64,
    /// Lets the tunnels of a switchover outlive their server.
    pub handover: crate::Handover,
}

#[derive(Debug, Default)]
struct Inner {
    term: Term,
    open: bool,
    writer: NodeId,
    rule: Option<Rule>,
    own: Option<Lsn>,
    /// When `own` had which value.
    ends: Ends,
    links: BTreeMap<NodeId, Link>,
    /// The positions of a node when its last link of this term ended.
    left: BTreeMap<NodeId, Positions>,
    /// The highest safe positions of this term, kept through a fence.
    held: [Option<Lsn>; 3],
    next_token: u64,
    early: Option<Early>,
}

#[derive(Debug)]
struct Link {
    token: u64,
    positions: Option<Positions>,
    /// When feedback last came.
    heard: Instant,
    /// Dropped with the link, which signals to its guard that it is no longer live.
    _live: oneshot::Sender<()>,
}

impl Default for Aggregator {
    fn default() -> Self {
        let released = watch::Sender::new(Quorum::default());
        Self {
            inner: Mutex::default(),
            begun: Instant::now(),
            released,
            is_withheld: false.into(),
            needed: Notify::new(),
            early_wanted: Notify::new(),
            hurried: AtomicU64::new(0),
            commit_delay_ms: AtomicU64::new(0),
            handover: crate::Handover::default(),
        }
    }
}

impl Aggregator {
    /// An aggregator that releases nothing until a term begins.
    pub fn new() -> Arc<Self> {
        Arc::new(Self::default())
    }

    /// Begins a term, or opens the current one again after a fence.
    ///
    /// A higher term forgets every link and position: what was reported belongs to the old writer.
    /// The same term keeps them. Returns false, and changes nothing, when the term is over.
    pub fn begin(&self, term: Term, writer: NodeId, rule: Rule) -> bool {
        let mut inner = self.lock();
        if term < inner.term {
            return false;
        }
        if term > inner.term {
            let next_token = inner.next_token;
            *inner = Inner { term, writer, next_token, ..Inner::default() };
        }
        inner.rule = Some(rule);
        inner.open = true;
        self.is_withheld.store(false, Ordering::SeqCst);
        self.release(&mut inner);
        true
    }

    /// Replaces the rule; the next released position is computed with it. Returns false, and
    /// changes nothing, when `term` is not the current one (R6).
    pub fn set_rule(&self, term: Term, rule: Rule) -> bool {
        let mut inner = self.lock();
        if term != inner.term || inner.rule.is_none() {
            return false;
        }
        inner.rule = Some(rule);
        self.release(&mut inner);
        true
    }

    /// Releases nothing more until a term begins. Links stay, and their feedback is stored.
    pub fn fence(&self) {
        let mut inner = self.lock();
        inner.open = false;
        self.release(&mut inner);
    }

    /// Keeps released positions from PostgreSQL, or passes them on again. While they are withheld, no
    /// commit returns that lies after the present end of the WAL. Others still see those positions.
    pub fn withhold(&self, is_withheld: bool) {
        self.is_withheld.store(is_withheld, Ordering::SeqCst);
        self.released.send_modify(|_| {});
    }

    /// Whether PostgreSQL may not learn of a position that was read before this call.
    pub fn is_withheld(&self) -> bool {
        self.is_withheld.load(Ordering::SeqCst)
    }

    /// Slows all commits: PostgreSQL learns released positions only so many milliseconds apart.
    pub fn delay_commits(&self, milliseconds: u32) {
        self.commit_delay_ms.store(milliseconds.into(), Ordering::Relaxed);
    }

    pub(crate) fn commit_delay(&self) -> Option<Duration> {
        let milliseconds = self.commit_delay_ms.load(Ordering::Relaxed);
        (milliseconds > 0).then(|| Duration::from_millis(milliseconds))
    }

    /// Makes a link's feedback count, in place of an older link of the same node. The caller has
    /// checked the lineage (R4). `None` when `term` is not the current one.
    pub fn attach(self: &Arc<Self>, node: NodeId, term: Term) -> Option<LinkGuard> {
        let mut inner = self.lock();
        if term != inner.term || inner.rule.is_none() {
            return None;
        }
        inner.next_token += 1;
        let token = inner.next_token;
        let (live, over) = oneshot::channel();
        let heard = Instant::now();
        // Its data may be another copy by now.
        inner.early.iter_mut().for_each(|early| early.unlink(node));
        inner.links.insert(node, Link { token, positions: None, heard, _live: live });
        self.release(&mut inner);
        Some(LinkGuard { aggregator: Arc::clone(self), node, token, over: Some(over) })
    }

    /// The end of WAL that the virtual standby received: everything before is flushed on the
    /// writer. Only the virtual standby of this term's server may call this.
    pub fn own_position(&self, lsn: Lsn) {
        let mut inner = self.lock();
        self.raise_own(&mut inner, lsn);
        self.release(&mut inner);
    }

    fn raise_own(&self, inner: &mut Inner, lsn: Lsn) {
        if inner.own < Some(lsn) {
            inner.own = Some(lsn);
            inner.ends.note(lsn, self.now());
        }
    }

    /// The released position.
    pub fn quorum(&self) -> Quorum {
        *self.released.borrow()
    }

    /// Follows the released position.
    pub fn watch(&self) -> watch::Receiver<Quorum> {
        self.released.subscribe()
    }

    /// Waits until the position is released in the term that is open now. Returns false as soon as
    /// that term is fenced or over: the position may or may not be safe then.
    pub async fn wait_for(&self, lsn: Lsn, level: Level) -> bool {
        let mut released = self.watch();
        let term = released.borrow().term;
        let over = |q: &Quorum| q.term != term || !q.open;
        let seen = released.wait_for(|q| over(q) || q.at(level) >= Some(lsn)).await;
        seen.is_ok_and(|q| !over(&q))
    }

    /// Everything the aggregator knows.
    pub fn snapshot(&self) -> Snapshot {
        let inner = self.lock();
        let word = |link: &Link| Some(Heard { at: link.positions?, silent: link.heard.elapsed() });
        Snapshot {
            quorum: self.quorum(),
            rule_generation: inner.rule.as_ref().map(|r| r.generation),
            own: inner.own,
            links: inner.links.iter().map(|(&n, link)| (n, word(link))).collect(),
        }
    }

    /// The replication lag of these nodes, attached or not. `None` while this writer's own position
    /// is unknown.
    ///
    /// A node without a link may follow another standby. Its position is then the one that it
    /// reported itself, passed here, or the one at the end of its last link, whichever is higher. A
    /// node without either is left out.
    pub fn lags(
        &self,
        nodes: impl IntoIterator<Item = (NodeId, Option<Positions>)>,
    ) -> Option<BTreeMap<NodeId, Lagging>> {
        let mut inner = self.lock();
        let now = self.now();
        // An idle writer still ends there, which makes its standbys up to date.
        let own = inner.own?;
        inner.ends.note(own, now);
        let inner = &*inner;
        let at = |node: &NodeId, told: Option<Positions>| {
            let link = inner.links.get(node).and_then(|l| l.positions);
            let last = || [told, inner.left.get(node).copied()].into_iter().flatten();
            link.or_else(|| last().reduce(Positions::furthest))
        };
        let lagging = |at: Positions| Lagging {
            arrival: inner.ends.behind(at.write, now),
            disk: inner.ends.behind(at.flush, now),
            replay: inner.ends.behind(at.apply, now),
        };
        let nodes = nodes.into_iter();
        Some(nodes.filter_map(|(node, told)| Some((node, lagging(at(&node, told)?)))).collect())
    }

    fn now(&self) -> Moment {
        Moment(self.begun.elapsed().as_nanos() as u64)
    }

    /// Computes and publishes, under the lock so that published positions keep their order.
    fn release(&self, inner: &mut Inner) {
        for (i, level) in [Level::Write, Level::Flush, Level::Apply].into_iter().enumerate() {
            inner.held[i] = inner.held[i].max(inner.safe(level));
        }
        let [write, flush, apply] = if inner.open { inner.held } else { [None; 3] };
        if let Some(early) = inner.early.as_mut().filter(|it| it.trials.is_timing()) {
            early.trials.released(flush.unwrap_or_default(), self.now());
        }
        let quorum = Quorum { term: inner.term, open: inner.open, write, flush, apply };
        self.released.send_if_modified(|now| std::mem::replace(now, quorum) != quorum);
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        // No code that can panic runs under the lock; a poisoned one is still consistent.
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Inner {
    fn safe(&self, level: Level) -> Option<Lsn> {
        let overlap = self.early.as_ref().map(|early| &early.overlap);
        let in_tail = |node| overlap.and_then(|it| it.holds(node)).unwrap_or_default();
        let holds = |node, at: Positions| match level {
            Level::Write => at.write.max(in_tail(node)),
            Level::Flush => at.flush.max(in_tail(node)),
            Level::Apply => at.apply,
        };
        let copies = self.links.iter().filter_map(|(&n, l)| Some((n, holds(n, l.positions?))));
        let mut reached: BTreeMap<NodeId, Lsn> = copies.filter(|(_, at)| at.0 > 0).collect();
        // The writer's own position comes from the local stream, never from a link.
        reached.remove(&self.writer);
        reached.extend(self.own.map(|own| (self.writer, own)));
        let safe = self.rule.as_ref()?.safe_position(self.writer, &reached)?;
        Some(overlap.map_or(safe, |overlap| safe.min(overlap.limit())))
    }
}

/// A live link. Dropping it forgets the node's position.
#[derive(Debug)]
pub struct LinkGuard {
    aggregator: Arc<Aggregator>,
    node: NodeId,
    token: u64,
    over: Option<oneshot::Receiver<()>>,
}

impl LinkGuard {
    /// Counts the node's feedback. Returns false if the link is not live.
    ///
    /// Positions of one link only grow: a standby begins to receive at the start of a segment, but
    /// still has what it had.
    pub fn feedback(&self, positions: Positions) -> bool {
        let mut inner = self.aggregator.lock();
        let Some(link) = inner.links.get_mut(&self.node).filter(|l| l.token == self.token) else {
            return false;
        };
        link.heard = Instant::now();
        let new = link.positions.unwrap_or_default().furthest(positions);
        if link.positions != Some(new) {
            link.positions = Some(new);
            inner.early.iter_mut().for_each(|early| early.overlap.flushed(self.node, new.flush));
            self.aggregator.release(&mut inner);
        }
        true
    }

    /// Resolves when the link no longer counts: another term began, or a newer link of the node.
    /// May be waited for once.
    pub fn over(&mut self) -> impl Future<Output = ()> + Send + use<> {
        let over = self.over.take();
        async move {
            if let Some(over) = over {
                // A sent value and a dropped sender mean the same.
                let _ = over.await;
            }
        }
    }
}

impl Drop for LinkGuard {
    fn drop(&mut self) {
        let mut inner = self.aggregator.lock();
        if inner.links.get(&self.node).is_some_and(|l| l.token == self.token) {
            let link = inner.links.remove(&self.node);
            inner.left.extend(link.and_then(|l| l.positions).map(|at| (self.node, at)));
            // The released position stays; only the remaining copies can advance it.
            self.aggregator.release(&mut inner);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::Policy;

    fn node(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    fn rule(cohort: &str, copies: u8) -> Rule {
        let cohort = cohort.split_whitespace().map(node).collect();
        Rule { generation: 1, cohort, policy: Policy::Copies(copies) }
    }

    fn at(lsn: u64) -> Positions {
        Positions { write: Lsn(lsn), flush: Lsn(lsn), apply: Lsn(lsn) }
    }

    fn flushed(a: &Aggregator) -> Option<u64> {
        a.quorum().flush.map(|l| l.0)
    }

    #[test]
    fn a_commit_set_releases_and_a_fence_does_not() {
        let a = Aggregator::new();
        assert!(a.attach(node("b"), Term(0)).is_none(), "no term has begun");
        assert!(a.begin(Term(1), node("a"), rule("a b c", 2)));
        a.own_position(Lsn(10));
        assert_eq!(flushed(&a), None);
        let b = a.attach(node("b"), Term(1)).unwrap();
        assert_eq!(flushed(&a), None, "a link without feedback is no copy");
        b.feedback(Positions { write: Lsn(9), flush: Lsn(7), apply: Lsn(0) });
        let q = a.quorum();
        assert_eq!((q.write, q.flush, q.apply), (Some(Lsn(9)), Some(Lsn(7)), None));
        a.fence();
        assert_eq!(flushed(&a), None);
        b.feedback(at(8));
        assert_eq!(flushed(&a), None);
        assert!(a.begin(Term(1), node("a"), rule("a b c", 2)));
        assert_eq!(flushed(&a), Some(8), "feedback was stored while fenced");
    }

    #[test]
    fn a_new_term_forgets_links_and_positions() {
        let a = Aggregator::new();
        a.begin(Term(1), node("a"), rule("a b", 2));
        a.own_position(Lsn(1));
        let b = a.attach(node("b"), Term(1)).unwrap();
        b.feedback(at(7));
        assert_eq!(flushed(&a), Some(7));
        assert!(a.begin(Term(2), node("a"), rule("a b", 2)));
        assert_eq!(flushed(&a), None);
        assert!(!b.feedback(at(9)), "a link of an old term does not count");
        assert!(a.attach(node("b"), Term(1)).is_none());
        assert!(!a.begin(Term(1), node("a"), rule("a b", 1)));
        assert!(!a.set_rule(Term(1), rule("a", 1)));
        assert_eq!(flushed(&a), None);
    }

    #[test]
    fn the_newest_link_of_a_node_counts_and_a_dropped_one_is_forgotten() {
        let a = Aggregator::new();
        a.begin(Term(1), node("a"), rule("a b c", 2));
        a.own_position(Lsn(1));
        let old = a.attach(node("b"), Term(1)).unwrap();
        old.feedback(at(5));
        let new = a.attach(node("b"), Term(1)).unwrap();
        assert!(!old.feedback(at(50)));
        drop(old);
        assert!(new.feedback(at(6)), "dropping the old link leaves the new one");
        assert_eq!(flushed(&a), Some(6));
        drop(new);
        assert!(a.snapshot().links.is_empty());
        assert_eq!(flushed(&a), Some(6), "released positions stay released");
        let c = a.attach(node("c"), Term(1)).unwrap();
        c.feedback(at(4));
        assert_eq!(flushed(&a), Some(6));
    }

    #[test]
    fn a_rule_change_takes_effect_at_once() {
        let a = Aggregator::new();
        a.begin(Term(1), node("a"), rule("a b c", 3));
        a.own_position(Lsn(9));
        let b = a.attach(node("b"), Term(1)).unwrap();
        b.feedback(at(8));
        assert_eq!(flushed(&a), None);
        assert!(a.set_rule(Term(1), rule("a b", 2)));
        assert_eq!(flushed(&a), Some(8));
        assert!(a.set_rule(Term(1), rule("a", 1)));
        assert_eq!(flushed(&a), Some(9));
    }

    #[test]
    fn a_link_cannot_report_the_writers_position() {
        let a = Aggregator::new();
        a.begin(Term(1), node("a"), rule("a b", 2));
        let fake = a.attach(node("a"), Term(1)).unwrap();
        fake.feedback(at(9));
        let b = a.attach(node("b"), Term(1)).unwrap();
        b.feedback(at(5));
        assert_eq!(flushed(&a), None, "the writer's own position is unknown");
        a.own_position(Lsn(6));
        assert_eq!(flushed(&a), Some(5));
    }

    #[test]
    fn lag_is_known_where_a_position_is() {
        let a = Aggregator::new();
        assert_eq!(a.lags([(node("b"), None)]), None, "no term has begun");
        a.begin(Term(1), node("a"), rule("a b c", 2));
        a.own_position(Lsn(148_000_000));
        let bytes = |told: Option<Positions>| {
            let lags = a.lags([(node("b"), told)]).unwrap();
            lags.get(&node("b")).map(|lag| lag.replay.bytes)
        };
        assert_eq!(bytes(None), None, "nobody knows where it is");
        assert_eq!(bytes(Some(at(147_979_000))), Some(21_000), "its last report");
        let b = a.attach(node("b"), Term(1)).unwrap();
        assert_eq!(bytes(None), None, "it is attached, and has reported no position");
        b.feedback(at(147_999_000));
        assert_eq!(bytes(None), Some(1000));
        drop(b);
        assert_eq!(bytes(Some(at(147_979_000))), Some(1000), "its link knew more");
    }

    #[tokio::test]
    async fn waiting_ends_with_the_position_or_with_the_term() {
        let a = Aggregator::new();
        assert!(!a.wait_for(Lsn(1), Level::Flush).await, "no term is open");
        a.begin(Term(1), node("a"), rule("a b", 2));
        let b = a.attach(node("b"), Term(1)).unwrap();
        let (reached, ()) = tokio::join!(a.wait_for(Lsn(5), Level::Flush), async {
            a.own_position(Lsn(5));
            b.feedback(at(4));
            tokio::task::yield_now().await;
            b.feedback(at(5));
        });
        assert!(reached);
        let (reached, ()) = tokio::join!(a.wait_for(Lsn(6), Level::Flush), async { a.fence() });
        assert!(!reached);
    }

    #[tokio::test]
    async fn a_guard_knows_when_it_is_over() {
        let a = Aggregator::new();
        a.begin(Term(1), node("a"), rule("a b", 2));
        let mut b = a.attach(node("b"), Term(1)).unwrap();
        a.begin(Term(2), node("a"), rule("a b", 2));
        b.over().await;
    }
}
