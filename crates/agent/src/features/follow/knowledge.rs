//! What this node knows about the other side.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use quorate_api::follow::LeadAnswer;
use quorate_core::document::Document;
use quorate_core::follow::{FROM_ARCHIVE, LeaderEnds};
use quorate_core::state::{Claim, Partner, Source, State};
use quorate_core::status::{Doing, Lag, NodeStatus};
use quorate_core::{Because, Lsn, Moment, Term, TimelineId, observed};
use quorate_link::remote::CallError;
use quorate_link::{LinkStream, clock};
use quorate_replication::BoxFuture;

use super::archive::Reader;
use super::call::RemoteStatus;
use super::limits::{ANSWER_FRESH, ARCHIVE_AFTER, START_WAIT};
use crate::features::backup::Backups;
use crate::node::Node;

/// What the layer above this crate does for other clusters.
pub trait Services: Send + Sync {
    /// Makes one attempt of a planned `quorate lead`.
    fn take_lead(&self) -> BoxFuture<'_, Result<LeadAnswer, String>>;

    /// Serves another cluster's HTTP requests.
    fn serve_http(&self, stream: LinkStream) -> BoxFuture<'_, ()>;

    /// Why PostgreSQL would not start here with the next document's settings, if it would not. The
    /// error says why that is unknown.
    fn objection<'a>(
        &'a self,
        now: &'a Document,
        next: &'a Document,
    ) -> BoxFuture<'a, Result<Option<String>, String>>;
}

/// This node's part among clusters that lead and follow.
pub struct Following {
    pub(super) node: Arc<Node>,
    pub(super) backups: Arc<Backups>,
    known: Mutex<Known>,
    began: Moment,
    routes: OnceLock<BTreeMap<String, String>>,
    services: OnceLock<Box<dyn Services>>,
    /// Locked while a thread reads the leader's archive, even after its caller has given up.
    pub(super) reader: Arc<tokio::sync::Mutex<Option<Reader>>>,
}

#[derive(Default)]
pub(super) struct Known {
    /// Each other cluster's last answer, with the address and the time.
    pub(super) remotes: BTreeMap<String, (RemoteStatus, String, Moment)>,
    /// When the source last had a writer.
    pub(super) served: Option<Moment>,
    /// The leader's newest timeline.
    timeline: Option<TimelineId>,
    /// When this cluster last led.
    pub(super) led: Option<Moment>,
    /// Why other clusters do not answer, and since when. A foreign server has an empty ID.
    pub(super) unreachable: BTreeMap<String, (CallError, Moment)>,
    /// Why this node cannot take the leader's records, and since when.
    pub(super) unmirrored: Option<(String, Moment)>,
    /// Why this node gets no WAL.
    pub(super) refusal: Option<String>,
    /// While WAL comes from the archive: the end of the placed WAL.
    pub(super) placed: Option<Lsn>,
    /// The newest claim of another cluster.
    pub(super) claim: Option<Claim>,
    /// The clusters that this process has tried to reach.
    pub(super) looked: BTreeSet<String>,
    /// Whether it has tried once to read `superseded.json`.
    pub(super) has_read_notice: bool,
    /// Why it cannot write that file into the former leader's archive.
    pub(super) unposted: Option<String>,
    /// When its last copy from another node of its cluster ended.
    pub(super) copied_neighbour: Option<Moment>,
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

    /// Records the result of an attempt to reach another side.
    pub(super) fn reached(&mut self, id: &str, failure: Option<CallError>) {
        let since = self.unreachable.remove(id).map_or_else(clock::now, |(_, since)| since);
        self.unreachable.extend(failure.map(|why| (id.to_owned(), (why, since))));
        self.looked.insert(id.to_owned());
    }
}

impl Following {
    pub(crate) fn new(node: &Arc<Node>, backups: &Arc<Backups>) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            backups: Arc::clone(backups),
            known: Mutex::default(),
            began: clock::now(),
            routes: OnceLock::default(),
            services: OnceLock::default(),
            reader: Arc::default(),
        })
    }

    /// Sets the services, once the node has them.
    pub fn set_services(&self, services: Box<dyn Services>) {
        let _ = self.services.set(services);
    }

    pub(super) fn services(&self) -> Result<&dyn Services, String> {
        self.services.get().map(Box::as_ref).ok_or_else(|| "the node is starting".to_owned())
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

    /// Another cluster's present status, and the address of the node that gave it.
    pub fn remote_status(&self, of: &Partner) -> Option<(RemoteStatus, String)> {
        let (remote, address, at) = self.lock().remotes.get(&of.id)?.clone();
        (clock::now().since(at) < ANSWER_FRESH).then_some((remote, address))
    }

    /// Why the last attempt to reach another cluster has failed.
    pub fn failure(&self, of: &Partner) -> Option<CallError> {
        self.lock().unreachable.get(&of.id).map(|(why, _)| why.clone())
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
        let has_looked = state.lead.partners().all(|it| known.looked.contains(&it.id));
        let has_asked =
            has_looked && known.has_read_notice || clock::now().since(self.began) > START_WAIT;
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
