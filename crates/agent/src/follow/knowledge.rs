//! What this node knows about the other side.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use quorate_api::follow::LeadAnswer;
use quorate_core::follow::{FROM_ARCHIVE, FollowStatus, LeaderEnds, Way};
use quorate_core::state::{Claim, Source, Stance, State};
use quorate_core::status::{Doing, Lag, NodeStatus};
use quorate_core::{Because, Lsn, Moment, NodeId, Term, TimelineId, observed};
use quorate_link::clock;
use quorate_link::remote::CallError;
use quorate_replication::BoxFuture;

use super::archive::Reader;
use super::call::RemoteStatus;
use super::limits::{ANSWER_FRESH, ARCHIVE_AFTER, START_WAIT};
use crate::node::Node;

/// One attempt of a planned `quorate lead`.
pub type TakeLead = fn(Arc<Node>) -> BoxFuture<'static, Result<LeadAnswer, String>>;

/// This node's part in a pair of clusters.
pub struct Following {
    known: Mutex<Known>,
    began: Moment,
    routes: OnceLock<BTreeMap<String, String>>,
    pub(super) take_lead: OnceLock<TakeLead>,
    /// Locked while a thread reads the leader's archive, even after its caller has given up.
    pub(super) reader: Arc<tokio::sync::Mutex<Option<Reader>>>,
}

#[derive(Default)]
pub(super) struct Known {
    /// The other cluster's last answer, with the address and the time.
    pub(super) remote: Option<(RemoteStatus, String, Moment)>,
    /// When the source last had a writer.
    pub(super) served: Option<Moment>,
    /// The leader's newest timeline.
    timeline: Option<TimelineId>,
    /// When this cluster last led.
    pub(super) led: Option<Moment>,
    /// Why the other side does not answer, and since when.
    pub(super) unreachable: Option<(CallError, Moment)>,
    /// Why this node gets no WAL.
    pub(super) refusal: Option<String>,
    /// While WAL comes from the archive: the end of the placed WAL.
    pub(super) placed: Option<Lsn>,
    /// The newest claim of another cluster.
    pub(super) claim: Option<Claim>,
    /// Whether this process has tried once to reach the other cluster.
    pub(super) has_looked: bool,
    /// Whether it has tried once to read `superseded.json`.
    pub(super) has_read_notice: bool,
    /// Why it cannot write that file into the former leader's archive.
    pub(super) unposted: Option<String>,
    ends: (Term, LeaderEnds),
}

impl Known {
    /// The leader's positions. Those of an earlier term may be from another history.
    pub(super) fn ends(&mut self, term: Term) -> &mut LeaderEnds {
        if self.ends.0 != term {
            self.ends = (term, LeaderEnds::default());
        }
        &mut self.ends.1
    }

    /// Forgets the positions of earlier timelines. A failover or a restore may have given them up.
    pub(super) fn see_timeline(&mut self, timeline: Option<TimelineId>) {
        if timeline > self.timeline {
            (self.timeline, self.ends.1) = (timeline, LeaderEnds::default());
        }
    }

    /// Records the result of an attempt to reach the other side.
    pub(super) fn reached(&mut self, failure: Option<CallError>) {
        let since = self.unreachable.as_ref().map_or_else(clock::now, |(_, since)| *since);
        self.unreachable = failure.map(|why| (why, since));
    }
}

impl Default for Following {
    fn default() -> Self {
        let (known, routes, take_lead, reader) = Default::default();
        Self { known, began: clock::now(), routes, take_lead, reader }
    }
}

impl Following {
    /// The name of the other cluster's nodes in `pg_stat_replication` and in messages about WAL.
    pub(crate) fn name(&self) -> NodeId {
        NodeId::new("quorate-follower").expect("a valid name")
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the addresses that replace those which the other cluster advertises.
    pub fn set_routes(&self, routes: BTreeMap<String, String>) {
        let _ = self.routes.set(routes);
    }

    /// The address at which this node reaches a link port of the other cluster.
    pub fn route(&self, link: &str) -> String {
        self.routes.get().and_then(|all| all.get(link)).map_or(link, String::as_str).to_owned()
    }

    /// The other cluster's present status, and the address of the node that gave it.
    pub fn remote_status(&self) -> Option<(RemoteStatus, String)> {
        let (remote, address, at) = self.lock().remote.clone()?;
        (clock::now().since(at) < ANSWER_FRESH).then_some((remote, address))
    }

    /// Why the last attempt to reach the other side has failed.
    pub fn failure(&self) -> Option<CallError> {
        self.lock().unreachable.as_ref().map(|(why, _)| why.clone())
    }

    /// Whether the source can provide a copy now.
    pub fn source_serves(&self, state: &State) -> bool {
        state.lead.source().is_some_and(|source| {
            let served = self.lock().served.is_some_and(|at| clock::now().since(at) < ANSWER_FRESH);
            served || matches!(source, Source::Archive(_))
        })
    }

    /// Whether the link has had no writer for so long that the archive takes its place.
    pub(super) fn is_link_lost(&self) -> bool {
        let known = self.lock();
        clock::now().since(known.served.max(known.led).unwrap_or(self.began)) >= ARCHIVE_AFTER
    }

    /// Whether a writer here may begin to serve. A region that returns asks first who leads.
    pub(crate) fn may_serve(&self, state: &State) -> bool {
        let known = self.lock();
        let has_asked = known.has_looked && known.has_read_notice
            || clock::now().since(self.began) > START_WAIT;
        let is_superseded = known.claim.as_ref().is_some_and(|claim| state.yields_to(claim));
        !is_superseded && (has_asked || state.lead.partner().is_none())
    }

    /// The end of the leader's WAL, while this cluster follows and the leader answers.
    pub fn leader_end(&self, state: &State) -> Option<Lsn> {
        self.source_serves(state).then(|| self.lock().ends(state.authority.term).end())?
    }

    /// A copy with this position has every commit of the leader that is older than the result.
    pub fn lag(&self, term: Term, replayed: Lsn) -> Option<Duration> {
        Some(clock::now().since(self.lock().ends(term).complete_until(replayed)?))
    }

    /// The upper bound of a member's lag behind the leader, while this cluster follows.
    pub(crate) fn node_lag(&self, state: &State, status: &NodeStatus) -> Option<Lag> {
        let ms = self.best_lag_ms(state, std::slice::from_ref(status))?;
        let bytes =
            self.lock().ends(status.term).end()?.bytes_since(status.server.as_ref()?.replayed);
        Some(Lag { arrival_ms: ms, disk_ms: ms, replay_ms: ms, bytes, ..Lag::default() })
    }

    /// Forgets how WAL has arrived so far: the data may have been replaced since.
    pub(crate) fn forget_feed(&self) {
        let mut known = self.lock();
        (known.placed, known.refusal) = (None, None);
    }

    /// Corrects the status of a node that wants to follow, by whether WAL arrives.
    pub(crate) fn correct(&self, status: &mut NodeStatus, source: &Source, streams: bool) {
        let mut known = self.lock();
        if streams {
            (known.placed, known.refusal) = (None, None);
        } else if status.because.rule == "following" && known.placed.is_some() {
            status.doing = Doing::Following;
            status.because = Because::new(FROM_ARCHIVE, "replays the leader's archived WAL");
        } else if status.because.rule == "following" {
            status.doing = Doing::Detached;
            status.because = Because::new("R20", format!("receives no WAL from {source}"));
            status.progress.clone_from(&known.refusal);
        } else if status.progress.is_none() && status.doing == Doing::Recovering {
            status.progress.clone_from(&known.refusal);
        }
    }

    /// The relation to the other side. `None`: there is none.
    pub fn status(&self, node: &Node, state: &State) -> Option<FollowStatus> {
        let lead = &state.lead;
        let (other, gateways) = match (&lead.superseded_by, &lead.other, &lead.untold) {
            (Some(claim), ..) => (format!("cluster {}", claim.cluster), claim.gateways.clone()),
            (_, Some(other), _) => (other.to_string(), other.gateways().to_vec()),
            (.., Some((_, Some(folder)))) => (format!("the cluster of {folder}"), Vec::new()),
            _ => return None,
        };
        let (remote, nodes) = (self.remote_status().map(|(remote, _)| remote), heard(node));
        let fed = nodes.iter().filter(|s| s.doing == Doing::Following && !lead.leads());
        let from_archive = fed.map(|status| status.because.rule == FROM_ARCHIVE).min();
        let lag_ms = match lead.stance {
            Stance::Leads => remote.as_ref().and_then(|remote| remote.lag_ms),
            Stance::Follows | Stance::Superseded => self.best_lag_ms(state, &nodes),
        };
        let offered = remote.as_ref().and_then(|remote| remote.given);
        let differing = remote.as_ref().map(|it| super::documents::differing(state, &it.document));
        let known = self.lock();
        let lasting =
            known.unreachable.clone().filter(|(_, at)| clock::now().since(*at) > ANSWER_FRESH);
        Some(FollowStatus {
            stance: lead.stance,
            other,
            other_stance: remote.map(|remote| remote.stance),
            gateways,
            way: from_archive.map(|is| if is { Way::Archive } else { Way::Stream }),
            lag_ms,
            unreachable: lasting.map(|(why, _)| why.to_string()),
            handover_open: lead.given.is_some() || offered.is_some_and(|h| h.number > lead.number),
            other_may_write: lead.untold.is_some(),
            unposted: known.unposted.clone().filter(|_| lead.untold.is_some()),
            rehearsed: lead.rehearsed,
            differing: differing.unwrap_or_default(),
        })
    }

    /// The lag of the best node whose WAL the source has accepted.
    pub(super) fn best_lag_ms(&self, state: &State, nodes: &[NodeStatus]) -> Option<u64> {
        let term = state.lead.source().map(|_| state.authority.term)?;
        let servers = nodes.iter().filter(|s| s.term == term).filter_map(|s| s.server.as_ref());
        let best = servers.filter(|server| server.reads).map(|server| server.replayed).max()?;
        Some(self.lag(term, best)?.as_millis() as u64)
    }
}

/// The statuses of the members whose heartbeats arrive.
pub(super) fn heard(node: &Node) -> Vec<NodeStatus> {
    node.with_view(|view| {
        let heard = view.peers.iter().filter(|(name, _)| observed::is_heard(view, **name));
        heard.filter_map(|(_, peer)| peer.status.clone()).collect()
    })
}
