//! The replication lag of every standby. The writer measures it and reports it with heartbeats, and
//! every node remembers it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_core::authority::Authority;
use quorate_core::contract::Standing;
use quorate_core::lag::{Behind, History, Percentiles, Point, shows_all};
use quorate_core::limits::{LAG_EVERY, LAG_LEVELS, WORD_FRESH};
use quorate_core::state::WallMillis;
use quorate_core::status::Lag;
use quorate_core::upstream::feeds;
use quorate_core::{Lsn, Moment, NodeId, Term, TimelineId};
use quorate_link::clock;
use quorate_replication::{Lagging, Positions};
use quorate_tasks::tick;
use tokio::time::Instant;

use crate::features::follow::Following;
use crate::node::{Node, wall_millis};

/// The lag of every standby.
pub struct Lags {
    node: Arc<Node>,
    following: Arc<Following>,
    judged: Mutex<Judged>,
    histories: Mutex<BTreeMap<NodeId, History>>,
}

/// The lags that this node measured as the writer of a term.
#[derive(Debug, Default)]
struct Judged {
    term: Term,
    standings: BTreeMap<NodeId, Standing>,
    lags: BTreeMap<NodeId, Lag>,
}

impl Lags {
    pub(crate) fn new(node: &Arc<Node>, following: &Arc<Following>) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            following: Arc::clone(following),
            judged: Mutex::default(),
            histories: Mutex::default(),
        })
    }

    /// The lags that this node measured last as the writer of a term.
    pub fn judged(&self, term: Term) -> BTreeMap<NodeId, Lag> {
        let judged = lock(&self.judged);
        if judged.term == term { judged.lags.clone() } else { BTreeMap::new() }
    }

    /// The same lags, measured now. Whether a contract is broken is from the last regular check.
    pub fn now(&self, term: Term) -> BTreeMap<NodeId, Lag> {
        let mut lags = self.judged(term);
        let fresh = lagging(&self.node, term, lags.keys().copied()).unwrap_or_default();
        for (name, lagging) in fresh {
            if let Some(lag) = lags.get_mut(&name) {
                *lag = to_lag(&lagging, lag.broken_ms);
            }
        }
        add_hops(&mut lags, |name| self.node.parts.health.status_of(name)?.upstream);
        lags
    }

    /// The remembered lag of a standby since `from`, in at most `most` points.
    pub fn history(&self, node: NodeId, from: WallMillis, most: usize) -> Vec<Point> {
        lock(&self.histories).get(&node).map(|h| h.since(from, most)).unwrap_or_default()
    }

    /// The percentiles of a standby's lag in the last minutes, `None` without data.
    pub fn percentiles(&self, node: NodeId) -> Option<Percentiles> {
        let (finest, most) = LAG_LEVELS[0];
        let from = wall_millis().saturating_sub(finest.as_millis() as u64 * most as u64);
        lock(&self.histories).get(&node).map(|history| history.percentiles(from))
    }

    /// Measures the lag of every standby, and checks its contract. Returns whether a contract was
    /// broken or is kept again.
    fn judge(&self, term: Term, now: Moment) -> bool {
        let node = &self.node;
        let state = node.parts.consensus.state();
        let document = state.document();
        let standbys = state.data_nodes().filter(|n| *n != node.parts.me);
        let Some(lagging) = lagging(node, term, standbys) else { return false };
        let mut judged = lock(&self.judged);
        if judged.term != term {
            *judged = Judged { term, ..Judged::default() };
        }
        let broken = |lags: &BTreeMap<NodeId, Lag>| -> BTreeSet<NodeId> {
            lags.iter().filter(|(_, lag)| lag.broken_ms.is_some()).map(|(n, _)| *n).collect()
        };
        let before = broken(&judged.lags);
        let standings = &mut judged.standings;
        standings.retain(|n, _| lagging.contains_key(n));
        let lags = lagging.iter().map(|(name, lagging)| {
            let contract = document.node(*name).contract();
            let standing = standings.entry(*name).or_default();
            let since = standing.see(&contract, &lagging.replay, now);
            (*name, to_lag(lagging, since.map(|at| now.since(at).as_millis() as u64)))
        });
        let mut lags = lags.collect();
        add_hops(&mut lags, |name| node.parts.health.status_of(name)?.upstream);
        judged.lags = lags;
        broken(&judged.lags) != before
    }

    /// Stores the lags that the writer reports, or in a follower those behind the leader.
    fn remember(&self) {
        let node = &self.node;
        let state = node.parts.consensus.state();
        let health = &node.parts.health;
        let is_heard = |w: &NodeId| {
            *w == node.parts.me || health.silence_of(*w).is_some_and(|silence| silence < WORD_FRESH)
        };
        let writer = state.authority.writer.filter(is_heard);
        let word = writer.and_then(|w| health.status_of(w)?.writer);
        let lags: BTreeMap<NodeId, Lag> = match word.filter(|w| w.term == state.authority.term) {
            Some(word) => word.lags,
            None if state.lead.leads() => return,
            None => {
                let statuses = health.peers().into_values().filter_map(|peer| peer.status);
                statuses
                    .filter_map(|s| Some((s.node, self.following.node_lag(&state, &s)?)))
                    .collect()
            }
        };
        let mut histories = lock(&self.histories);
        histories.retain(|n, _| state.nodes.contains_key(n));
        for (name, lag) in &lags {
            let Lag { disk_ms, replay_ms, bytes, .. } = *lag;
            let point = Point { at: wall_millis(), replay_ms, disk_ms, bytes };
            histories.entry(*name).or_default().add(point);
        }
    }
}

/// The lag of this writer's standbys, of those whose position is known.
fn lagging(
    node: &Node,
    term: Term,
    standbys: impl Iterator<Item = NodeId>,
) -> Option<BTreeMap<NodeId, Lagging>> {
    let aggregator = &node.parts.aggregator;
    let mut lags = aggregator.lags(standbys.map(|n| (n, reported_position(node, term, n))))?;
    let end = aggregator.snapshot().own?;
    for (name, lagging) in lags.iter_mut().filter(|(_, lagging)| lagging.replay.bytes > 0) {
        let server = node.parts.health.status_of(*name).and_then(|status| status.server);
        if server.is_some_and(|server| shows_all(end, &server)) {
            lagging.replay = Behind::default();
        }
    }
    Some(lags)
}

/// The position on this writer's history that a node reported last. A lost node still has what it
/// had.
fn reported_position(node: &Node, term: Term, name: NodeId) -> Option<Positions> {
    let status = node.parts.health.status_of(name)?;
    let server = status.server.as_ref()?;
    let most = match feeds(&status, term) {
        true => Lsn(u64::MAX),
        false => shared(&node.parts.consensus.state().authority, server.timeline?),
    };
    let (flushed, applied) = (server.flushed.min(most), server.replayed.min(most));
    (applied.0 > 0).then_some(Positions { write: flushed, flush: flushed, apply: applied })
}

/// Up to where WAL on this timeline belongs to the present writer's history.
fn shared(authority: &Authority, timeline: TimelineId) -> Lsn {
    let later = authority.reigns.iter().filter(|reign| reign.timeline > timeline);
    later.filter_map(|reign| reign.fork).min().unwrap_or(Lsn(u64::MAX))
}

fn to_lag(Lagging { arrival, disk, replay }: &Lagging, broken_ms: Option<u64>) -> Lag {
    Lag {
        arrival_ms: whole_ms(*arrival),
        disk_ms: whole_ms(*disk),
        replay_ms: whole_ms(*replay),
        hop_ms: None,
        bytes: replay.bytes,
        or_more: replay.or_more,
        broken_ms,
    }
}

/// Adds `hop_ms` to standbys that follow another standby: how much later they are than that one.
fn add_hops(lags: &mut BTreeMap<NodeId, Lag>, feeder: impl Fn(NodeId) -> Option<NodeId>) {
    let total: BTreeMap<NodeId, u64> = lags.iter().map(|(n, lag)| (*n, lag.replay_ms)).collect();
    for (name, lag) in lags {
        let before = feeder(*name).and_then(|feeder| total.get(&feeder));
        lag.hop_ms = before.map(|before| lag.replay_ms.saturating_sub(*before));
    }
}

fn whole_ms(behind: Behind) -> u64 {
    behind.time.as_millis() as u64
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // No code that can panic runs under these locks.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs until the process ends.
pub async fn run(lags: Arc<Lags>) {
    let node = &lags.node;
    let (finest, _) = LAG_LEVELS[0];
    let mut reigning = node.reigning.subscribe();
    let mut released = node.parts.aggregator.watch();
    let idle = &node.parts.health.idle;
    let mut remember_at = tick(finest).deadline();
    loop {
        let now = clock::now();
        let reign = reigning.borrow_and_update().as_ref().map(|r| r.term);
        if reign.is_some_and(|term| lags.judge(term, now)) {
            // Reported at once, as gateways act on it.
            node.wake.notify_one();
        }
        if Instant::now() >= remember_at {
            remember_at = tick(finest).deadline();
            lags.remember();
        }
        if released.borrow_and_update().has_changed() {
            idle.interrupt();
        }
        tokio::select! {
            () = idle.pause(if reign.is_some() { LAG_EVERY } else { finest }, finest) => {}
            // Only the first commit wakes this task.
            Ok(()) = released.changed(), if idle.is_idle() => idle.interrupt(),
            _ = reigning.changed() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::Position;
    use quorate_core::authority::Reign;

    use super::*;

    #[test]
    fn a_former_writer_has_what_was_written_before_it_was_replaced() {
        let reign = |timeline, fork| Reign {
            term: Term(u64::from(timeline)),
            node: NodeId::new("n1").unwrap(),
            timeline: TimelineId(timeline),
            elected_at: Position { wal_term: Term(1), lsn: Lsn(0) },
            fork,
            next_xid: None,
            lost_bytes: 0,
            lossy: false,
        };
        // The writer of timeline 4 never opened.
        let reigns = [(2, Some(10)), (3, Some(700)), (4, None), (5, Some(900))];
        let reigns = reigns.map(|(timeline, fork)| reign(timeline, fork.map(Lsn))).into();
        let authority = Authority { reigns, ..Authority::default() };
        let shared = [1, 2, 3, 5].map(|timeline| shared(&authority, TimelineId(timeline)).0);
        assert_eq!(shared, [10, 700, 900, u64::MAX]);
    }

    #[test]
    fn a_cascaded_standby_has_a_lag_behind_its_upstream() {
        let node = |name: &str| NodeId::new(name).unwrap();
        let lag = |name, replay_ms| (node(name), Lag { replay_ms, ..Lag::default() });
        let mut lags = [lag("n2", 300), lag("n3", 1000), lag("n4", 100)].into();
        add_hops(&mut lags, |name| (name != node("n2")).then(|| node("n2")));
        let hops: Vec<_> = lags.values().map(|lag| lag.hop_ms).collect();
        // n4's report is older than n2's: n4 cannot be ahead.
        assert_eq!(hops, [None, Some(700), Some(0)]);
    }
}
