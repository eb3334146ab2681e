//! Whether a gateway has lost its way to the writer, so that its clients should use another one.
//!
//! A gateway holds its clients while the whole cluster waits for a writer. It sends them on only if
//! the fault is its own node's: another gateway may then serve them at once.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::authority::Phase;
use crate::because::list;
use crate::coordinator::ClusterView;
use crate::limits::{
    BEHIND_AFTER, CUT_OFF_AFTER, CUT_OFF_CONFIRMED, CUT_OFF_MARGIN, OBSERVER_GAP, WORD_FRESH,
};
use crate::status::NodeStatus;
use crate::{Moment, NodeId, Term};

/// Flushes that a node may need to record a new term: one under way, and one for each phase.
const FLUSHES_PER_TERM: u32 = 4;

/// A disk whose flush takes longer counts as hung, so that clients do not wait for it.
const SLOW_FLUSH_MAX: Duration = Duration::from_secs(3);

/// What keeps a gateway from the writer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle {
    /// The node cannot reach these voters, and so no majority.
    NoMajority(BTreeSet<NodeId>),
    /// The node cannot reach the writer, but another node can. So no failover will help.
    WriterUnreachable {
        /// The writer.
        writer: NodeId,
        /// A node that hears it.
        heard_by: NodeId,
    },
    /// Heartbeats pass, but no new connection to the writer opens.
    NoConnection {
        /// The writer.
        writer: NodeId,
        /// The error of the last attempt.
        error: String,
    },
    /// A node serves in a term that this node's replicated state does not have.
    Behind {
        /// That node.
        writer: NodeId,
        /// Its term.
        term: Term,
    },
    /// The node will learn no more changes, not even of the access rules.
    ConsensusStopped,
}

impl Obstacle {
    /// The obstacle of the node `me`, without a full stop.
    pub fn sentence(&self, me: NodeId) -> String {
        match self {
            Self::NoMajority(away) => format!("{me} has no connection to {}", list(away)),
            Self::WriterUnreachable { writer, heard_by } => {
                format!("{me} has no connection to the writer {writer}, although {heard_by} has")
            }
            Self::NoConnection { writer, error } => {
                format!("{me} cannot open connections to the writer {writer}: {error}")
            }
            Self::Behind { writer, term } => {
                format!("{writer} writes in term {term}, but {me} cannot record that term")
            }
            Self::ConsensusStopped => format!("consensus has stopped on {me}"),
        }
    }
}

/// Facts about the gateway's own node that no status has.
#[derive(Debug, Clone, Default)]
pub struct OwnFacts {
    /// Whether consensus has stopped here.
    pub consensus_stopped: bool,
    /// The node to which new connections have failed for some time, and the last error.
    pub failed_dials: Option<(NodeId, String)>,
}

/// Reports an obstacle once it has lasted.
#[derive(Debug, Clone)]
pub struct CutOffWatch {
    /// When the node began to receive heartbeats.
    began: Moment,
    looked: Moment,
    /// Since when there has been an obstacle at every look.
    since: Option<Moment>,
    is_cut_off: bool,
}

impl CutOffWatch {
    /// The watch of a node that begins to receive heartbeats now.
    pub fn new(now: Moment) -> Self {
        Self { began: now, looked: now, since: None, is_cut_off: false }
    }

    /// The obstacle, if the gateway should send its clients on. Call this several times a second.
    pub fn look(&mut self, view: &ClusterView<'_>, own: &OwnFacts) -> Option<Obstacle> {
        // After a pause of this process, all peers seem silent until their heartbeats are read.
        if view.now.since(self.looked) > OBSERVER_GAP {
            self.since = None;
        }
        self.looked = view.now;
        // The first heartbeats after a restart still report that nobody hears this node.
        let is_new = view.now.since(self.began) < CUT_OFF_AFTER;
        let Some(obstacle) = obstacle(view, own, self.began).filter(|_| !is_new) else {
            self.since = None;
            self.is_cut_off = false;
            return None;
        };
        let needed = match obstacle {
            Obstacle::Behind { .. } => BEHIND_AFTER + time_to_record(view),
            _ => CUT_OFF_CONFIRMED,
        };
        self.is_cut_off |= view.now.since(*self.since.get_or_insert(view.now)) >= needed;
        self.is_cut_off.then_some(obstacle)
    }
}

fn obstacle(view: &ClusterView<'_>, own: &OwnFacts, began: Moment) -> Option<Obstacle> {
    let silence = silence_max(view);
    let talks = |node: NodeId| node == view.me || talks(view, node, began, silence);
    let away: BTreeSet<NodeId> = view.voters.iter().copied().filter(|n| !talks(*n)).collect();
    if !away.is_empty() && away.len() * 2 >= view.voters.len() {
        return Some(Obstacle::NoMajority(away));
    }
    let others = || {
        let others = view.peers.keys().copied().filter(|node| *node != view.me && talks(*node));
        others.filter_map(|node| Some((node, view.status(node)?)))
    };
    let authority = &view.state.authority;
    let is_known =
        |term| term < authority.term || term == authority.term && authority.phase == Phase::Serving;
    let later = others().find_map(|(node, status)| {
        let writer = status.writer.as_ref().filter(|it| it.serving && it.leased)?;
        (!is_known(writer.term)).then_some(Obstacle::Behind { writer: node, term: writer.term })
    });
    if later.is_some() {
        return later;
    }
    let writes_here = view.status(view.me).and_then(|s| s.writer.as_ref()).is_some();
    let others_learn = others().any(|(_, status)| status.knows_coordinator());
    if own.consensus_stopped && others_learn && !writes_here {
        return Some(Obstacle::ConsensusStopped);
    }
    let is_serving = authority.phase == Phase::Serving && view.state.lead.leads();
    let writer = authority.writer.filter(|writer| is_serving && *writer != view.me)?;
    if !talks(writer) {
        let (heard_by, _) = others().find(|(_, status)| hears_now(status, writer))?;
        return Some(Obstacle::WriterUnreachable { writer, heard_by });
    }
    let (_, error) = own.failed_dials.clone().filter(|(to, _)| *to == writer)?;
    // An overloaded host is late for every gateway.
    let is_overloaded = is_starved(view, writer) || is_starved(view, view.me);
    (!is_overloaded).then_some(Obstacle::NoConnection { writer, error })
}

/// How long this node's disk may need for a new term, if it is slow but works.
fn time_to_record(view: &ClusterView<'_>) -> Duration {
    let flush = view.status(view.me).and_then(|status| status.disk_ms).map(Duration::from_millis);
    flush.filter(|flush| *flush <= SLOW_FLUSH_MAX).unwrap_or_default() * FLUSHES_PER_TERM
}

/// The silence after which another node counts as unreachable.
///
/// It is short if the others may have a writer by now. It is long if they cannot, so that clients
/// are better off waiting here, or if this host is too slow to judge.
fn silence_max(view: &ClusterView<'_>) -> Duration {
    let may_run =
        |voter: &&NodeId| **voter != view.me && view.peers.get(voter).is_none_or(|peer| !peer.gone);
    let others_suffice = view.voters.iter().filter(may_run).count() * 2 > view.voters.len();
    let short = view.suspect_after() + CUT_OFF_MARGIN;
    match others_suffice && !is_starved(view, view.me) {
        true => short,
        false => short.max(CUT_OFF_AFTER - CUT_OFF_CONFIRMED),
    }
}

/// Whether heartbeats pass in both directions.
fn talks(view: &ClusterView<'_>, node: NodeId, began: Moment, silence_max: Duration) -> bool {
    let heard = view.peers.get(&node).and_then(|peer| peer.heard).unwrap_or(began).max(began);
    let hears = view.status(node).and_then(|status| status.hears.get(&view.me)?.silent_ms);
    let is_recent = |silent_ms| Duration::from_millis(silent_ms) < silence_max;
    view.now.since(heard) < silence_max && hears.is_none_or(is_recent)
}

fn hears_now(status: &NodeStatus, node: NodeId) -> bool {
    let hearing = status.hears.get(&node).filter(|hearing| !hearing.gone);
    hearing.and_then(|it| it.silent_ms).is_some_and(|ms| Duration::from_millis(ms) < WORD_FRESH)
}

fn is_starved(view: &ClusterView<'_>, node: NodeId) -> bool {
    view.status(node).is_some_and(|status| status.symptoms.processor_wait_ms.is_some())
}

#[cfg(test)]
mod tests;
