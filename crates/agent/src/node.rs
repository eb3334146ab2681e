//! The state and services that a node's tasks share.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use quorate_api::status::{ClusterStatus, Member};
use quorate_consensus::Consensus;
use quorate_core::candidates::candidates;
use quorate_core::combinations::{self, Checked, Operation};
use quorate_core::coordinator::ClusterView;
use quorate_core::findings::{Knowledge, findings};
use quorate_core::forecast::forecast;
use quorate_core::slowness::Slowness;
use quorate_core::state::{Change, Command, NodeKind, State, WallMillis};
use quorate_core::status::{NodeStatus, WriterStatus};
use quorate_core::{Answer, Because, NodeId, Term, compatibility, observed};
use quorate_link::{Heartbeats, Links, clock};
use quorate_replication::{Aggregator, Gate};
use tokio::sync::{Notify, mpsc, oneshot, watch};

use crate::database::Database;
use crate::features::alerts::no_leader::NoMajorityAlert;
use crate::features::alerts::{Host, Pending};
use crate::features::backup::Backups;
use crate::features::follow::Following;
use crate::features::lag::Lags;
use crate::features::regions::Regions;
use crate::features::slots::Slots;
use crate::features::slots::anchor::Anchor;
use crate::features::validation::Turn;
use crate::shared::health::Health;
use crate::shared::promise::PromiseFile;
use crate::term::reign::Reigning;

pub mod records;
pub mod while_writer;

/// The identity and services from which a [`Node`] is built.
pub struct Parts {
    /// Its name.
    pub me: NodeId,
    /// Whether it has a database.
    pub kind: NodeKind,
    /// The replicated state of the cluster.
    pub consensus: Consensus,
    /// Connections to other nodes.
    pub links: Links,
    /// Heartbeats.
    pub heartbeats: Heartbeats,
    /// The reports of other nodes, from their heartbeats.
    pub health: Arc<Health>,
    /// The response gate of the local server.
    pub gate: Arc<Gate>,
    /// Open while the local server is a standby that may answer reads.
    pub reads: Arc<Gate>,
    /// Releases commits that enough copies have.
    pub aggregator: Arc<Aggregator>,
    /// The local server; a witness has none.
    pub database: Option<Arc<Database>>,
    /// The promise file.
    pub promise: PromiseFile,
    /// The file that keeps the alert `no-majority` while it fires.
    pub told: PathBuf,
    /// The file with this node's credentials and key for the archive.
    pub archive_env: PathBuf,
    /// Password for the superuser of a new cluster's database.
    pub superuser_password: Option<String>,
}

/// An operator's command for this node.
#[derive(Debug)]
pub enum Order {
    /// Serve the clients again that were held for a switch of versions, if this term lasts.
    Resume(Term, oneshot::Sender<()>),
    /// Restart the server. The answer follows once it accepts connections again.
    Restart(oneshot::Sender<Result<(), String>>),
    /// Discard the data and copy it from the writer.
    Rebuild(oneshot::Sender<Result<(), String>>),
}

/// A running node. Shared by its loop, its coordinator, its ports and its API.
pub struct Node {
    /// The node's identity and services.
    pub parts: Parts,
    /// The term in which this node is the writer, `None` while it is not.
    pub reigning: watch::Sender<Option<Reigning>>,
    /// The term whose writer this node follows, `None` while it does not. Only then may other
    /// standbys stream from it.
    pub follows: watch::Sender<Option<Term>>,
    /// Wakes the loop.
    pub wake: Notify,
    /// Operators' commands, for the loop.
    pub orders: mpsc::Sender<Order>,
    /// The replication lag of every standby.
    pub lags: Lags,
    /// The replication slots of the local server, and the disk that holds its WAL.
    pub slots: Slots,
    /// The list with which the writer warms its standbys.
    pub buffers: crate::features::warm::Buffers,
    /// Lets only one validation query run at a time.
    pub validation: Turn,
    /// Lets logical slots continue after a change of writer.
    pub anchor: Anchor,
    /// How far this node is with archiving WAL and with backups.
    pub backups: Backups,
    /// The exchange of changes with other regions.
    pub regions: Regions,
    /// What this node knows of the cluster that follows or leads.
    pub following: Following,
    /// Its part in planned work.
    pub draining: crate::term::drain::Draining,
    /// Alerts that do not fire yet.
    pub pending: Pending,
    /// The alert `no-majority` of this node.
    pub no_majority: NoMajorityAlert,
    /// Facts about this host.
    pub vitals: Host,
    /// Whether this host has what the data needs.
    pub fitness: crate::features::fitness::Checks,
    /// The symptoms that other tasks than their own thread find.
    pub symptoms: crate::features::symptoms::Reported,
    coordinator: Mutex<Because>,
}

impl Node {
    /// Puts the parts together. The receiver belongs to [`crate::run::run`].
    pub fn new(parts: Parts) -> (Arc<Self>, mpsc::Receiver<Order>) {
        let (orders, inbox) = mpsc::channel(crate::shared::limits::MESSAGES_MAX);
        let node = Self {
            no_majority: NoMajorityAlert::read(parts.told.clone()),
            parts,
            reigning: watch::Sender::new(None),
            follows: watch::Sender::new(None),
            wake: Notify::new(),
            orders,
            lags: Lags::default(),
            slots: Slots::default(),
            buffers: Default::default(),
            validation: Turn::default(),
            anchor: Anchor::default(),
            backups: Backups::default(),
            regions: Regions::default(),
            following: Following::default(),
            draining: Default::default(),
            pending: Pending::default(),
            vitals: Host::default(),
            fitness: Default::default(),
            symptoms: Default::default(),
            coordinator: Mutex::default(),
        };
        (Arc::new(node), inbox)
    }

    /// Proposes a change of the replicated state. Rejected while a member runs a release that
    /// cannot read it, and if it begins something that the cluster's other features rule out.
    pub async fn propose(&self, change: Change) -> Result<Answer, quorate_consensus::Error> {
        let combines = combinations::check_proposal(&self.parts.consensus.state(), &change);
        if let Err(because) = self.check_readers(&change).and(combines) {
            return Ok(Answer::Refused { because });
        }
        self.parts.consensus.propose(Command { at: wall_millis(), change }).await
    }

    /// Proposes a change, and waits until this node's state has it.
    ///
    /// # Errors
    /// Why the change was rejected, or why its outcome is unknown.
    pub async fn commit(&self, change: Change) -> Result<(), String> {
        let unknown = |e: quorate_consensus::Error| format!("{e}. {}", e.hint());
        match Box::pin(self.propose(change)).await.map_err(unknown)? {
            Answer::Done => Box::pin(self.parts.consensus.read()).await.map(drop).map_err(unknown),
            Answer::Refused { because } => Err(because),
        }
    }

    /// Changes the cluster document, unless the change leaves it as it is.
    pub async fn change_document(
        &self,
        change: impl FnOnce(&mut quorate_core::document::Document),
    ) -> Result<(), String> {
        let state = self.parts.consensus.state();
        let mut document = state.document_copy();
        change(&mut document);
        if document == *state.document() {
            return Ok(());
        }
        self.commit(Change::SetDocument { expect_version: state.document_version(), document })
            .await
    }

    /// Waits until the replicated state meets a condition.
    pub async fn state_is(&self, condition: impl Fn(&State) -> bool) {
        let has_stopped =
            self.parts.consensus.watch().wait_for(|state| condition(state)).await.is_err();
        if has_stopped {
            std::future::pending().await
        }
    }

    /// What the features in the replicated state mean for an operation.
    pub fn check_operation(&self, operation: Operation, database: Option<&str>) -> Checked {
        let uses = combinations::in_use(&self.parts.consensus.state());
        combinations::check(operation, database, &uses)
    }

    /// Checks that every member can read a change.
    ///
    /// # Errors
    /// Which node cannot, and what to do.
    pub fn check_readers(&self, change: &Change) -> Result<(), String> {
        let peers = self.parts.health.peers();
        let state = self.parts.consensus.state();
        let others = state.nodes.keys().filter(|name| **name != self.parts.me);
        let heard = others.map(|name| (*name, peers.get(name).and_then(|p| p.status.as_ref())));
        let Some(feature) = compatibility::needed(change, compatibility::FEATURES) else {
            return Ok(());
        };
        let all_read_it = feature.format <= compatibility::in_use(&state);
        // An operator accepts an unfit writer because the fit node is lost, so it cannot be asked.
        let asks_silent = !all_read_it && !matches!(change, Change::AllowUnfit { .. });
        let doubtful = heard.filter(|(_, status)| status.is_some() || asks_silent);
        compatibility::check(change, compatibility::FEATURES, doubtful)
    }

    /// The term in which this node is the writer and serves clients.
    pub fn serves(&self, state: &State) -> Option<Term> {
        let term = self.reigning.borrow().as_ref().map(|r| r.term)?;
        let open = self.parts.gate.term() == Some(term);
        (open && state.authority.term == term).then_some(term)
    }

    /// Whether a switchover, a restart or a major upgrade may soon wait for all running statements.
    pub(crate) fn awaits_calm(&self) -> bool {
        let state = self.parts.consensus.state();
        state.authority.switchover.is_some()
            || state.upgrade.is_some()
            || self.draining.status().restarts
    }

    /// Sets the reason for the coordinator's last decision.
    pub fn set_coordinator_reason(&self, because: Because) {
        *self.coordinator.lock().unwrap_or_else(PoisonError::into_inner) = because;
    }

    /// The reason for the coordinator's last decision, as known here.
    pub fn coordinator_reason(&self) -> Because {
        self.coordinator.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Calls `decide` with everything that this node knows now.
    pub fn with_view<T>(&self, decide: impl FnOnce(&ClusterView<'_>) -> T) -> T {
        let parts = &self.parts;
        let state = parts.consensus.state();
        let voters = parts.consensus.status().voters;
        let peers = parts.health.peers();
        let now = clock::now();
        decide(&ClusterView { me: parts.me, now, state: &state, voters: &voters, peers: &peers })
    }

    /// How slow the cluster's lines and disks are.
    pub fn slowness(&self) -> Slowness {
        self.symptoms.slowness()
    }

    /// The cluster as this node sees it.
    pub fn status(&self) -> ClusterStatus {
        let parts = &self.parts;
        let state = parts.consensus.state();
        let raft = parts.consensus.status();
        let peers = parts.health.peers();
        let now = clock::now();
        let view =
            ClusterView { me: parts.me, now, state: &state, voters: &raft.voters, peers: &peers };
        let document = state.document();
        let writer = observed::writer(&view, raft.leader.is_some());
        // The last report of a lost writer about its standbys is outdated.
        let word = writer.and_then(|_| observed::writer_word(&view)).cloned();
        let word = word.map(|word| match self.reigning.borrow().as_ref().map(|r| r.term) {
            Some(term) if term == word.term => {
                WriterStatus { lags: self.lags.now(self, term), ..word }
            }
            Some(_) | None => word,
        });
        let nodes: BTreeMap<NodeId, Member> = state
            .nodes
            .iter()
            .map(|(name, node)| {
                let peer = peers.get(name).cloned().unwrap_or_default();
                let heard_ms = peer.heard.map(|at| now.since(at).as_millis() as u64);
                let spec = document.node(*name);
                let lag = word.as_ref().and_then(|w| w.lags.get(name)).copied();
                let lag = lag.or_else(|| self.following.node_lag(&state, peer.status.as_ref()?));
                let member = Member {
                    node: node.clone(),
                    role: spec.role,
                    contract: spec.contract(),
                    lag,
                    late_because: lag
                        .filter(|_| state.lead.leads())
                        .and_then(|lag| observed::late_because(&view, *name, &lag, word.as_ref())),
                    lately: self.lags.percentiles(*name).filter(|_| writer != Some(*name)),
                    heard_ms,
                    gone: peer.gone,
                    status: observed::word(&view, *name),
                };
                (*name, member)
            })
            .collect();
        let authority = state.authority.clone();
        let (at, because, breaches) =
            (wall_millis(), self.coordinator_reason(), parts.health.breaches());
        let (leader, view) = (raft.leader, &view);
        let found =
            findings(Knowledge { view, at, leader, because: &because, breaches: &breaches });
        let status = ClusterStatus {
            cluster_id: state.cluster_id.clone(),
            me: parts.me,
            at,
            term: authority.term,
            phase: authority.phase,
            writer,
            leader,
            voters: raft.voters.clone(),
            paused: state.paused,
            because,
            document_version: state.document_version(),
            candidates: candidates(view),
            failover_forecast_ms: forecast(view).map(|it| it.pause.as_millis() as u64),
            authority,
            warnings: Vec::new(),
            findings: Vec::new(),
            breaches,
            alerts: crate::features::alerts::told(self, &state),
            backups: crate::features::backup::standing(&state, word.as_ref())
                .filter(|_| state.lead.leads()),
            region: crate::features::regions::summary(&document, word.as_ref()),
            follow: self.following.status(self, &state),
            nodes,
        };
        status.with_findings(found)
    }

    /// The last status that this node reported of itself.
    pub fn own_status(&self) -> Option<NodeStatus> {
        self.parts.health.peers().remove(&self.parts.me)?.status
    }
}

/// The wall clock, for people.
pub fn wall_millis() -> WallMillis {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    since.as_millis() as u64
}
