//! The interface of this crate: a node of the replicated log.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use openraft::error::{InitializeError, RaftError};
use openraft::{LogIdOptionExt, ServerState};
use quorate_core::NodeId;
use quorate_core::authority::lease::VotersVersion;
use serde::Serialize;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use crate::contact::Contacts;
use crate::error::Error;
use crate::machine::Machine;
use crate::members::{LastChange, version};
use crate::network::Network;
use crate::options::{Options, Timing, config};
use crate::peers::{Dial, Lost, Peers};
use crate::raft::{Member, Name, Raft, StoreId};
use crate::store::{self, LogStore};
use crate::timeouts::Timeout;
use crate::wire::{Ask, No, Reply};
use crate::{limits, warden};

/// A node of the replicated log of an `M`. Clones are the same node.
///
/// Dropping it does not stop it cleanly; [`Log::shutdown`] does.
pub struct Log<M: Machine>(Arc<Node<M>>);

impl<M: Machine> Clone for Log<M> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

/// One node's view of the Raft log and its members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Status {
    /// This node.
    pub me: NodeId,
    /// The leader, unless none has been heard of lately.
    pub leader: Option<NodeId>,
    /// The nodes whose majority decides.
    pub voters: BTreeSet<NodeId>,
    /// Which change of members made them that.
    pub voters_version: VotersVersion,
    /// The nodes that only follow.
    pub learners: BTreeSet<NodeId>,
    /// Whether a change of members is between its two steps.
    pub changing: bool,
    /// The term of the log. Not the term of a writer.
    pub raft_term: u64,
    /// Index of the last entry here, if there is one.
    pub last_log: Option<u64>,
    /// Index of the last entry in the state here.
    pub last_applied: Option<u64>,
    /// Index of the last entry in the last snapshot here.
    pub snapshot_index: Option<u64>,
    /// Index of the last entry that was dropped from the log here.
    pub purged: Option<u64>,
    /// For a leader: the last entry that each other member is known to have.
    pub progress: BTreeMap<NodeId, Option<u64>>,
    /// For a leader of others: milliseconds since a majority last confirmed it.
    pub quorum_heard_ms: Option<u64>,
    /// Why consensus has stopped here, if it has.
    pub fault: Option<String>,
}

impl<M: Machine> Log<M> {
    /// Opens or creates the store and starts taking part. A new node does nothing until it founds
    /// a cluster or is added to one.
    ///
    /// Fails when the store cannot be used ([`Error::Damaged`], [`Error::Foreign`],
    /// [`Error::InUse`], [`Error::Io`]) or the timing makes no sense.
    pub async fn start(options: Options, dial: Arc<dyn Dial>) -> Result<Self, Error> {
        let config = config(&options)?;
        let Options { me, store: path, timing, patience, flush_delay, .. } = options;
        let opening = path.clone();
        let mut opened =
            tokio::task::spawn_blocking(move || store::open::<M, Name>(&opening, Name(me)))
                .await
                .map_err(|err| io_error(&path, io::Error::other(err)))??;
        opened.log.flush_delay = flush_delay;
        let (states, indexes) = (opened.machine.states(), opened.machine.indexes());
        let (log, peers) = (opened.log.clone(), Arc::new(Peers::new(dial)));
        let contacts = Arc::<Contacts>::default();
        let network = Network { peers: peers.clone(), contacts: contacts.clone() };
        let raft = Raft::new(Name(me), Arc::new(config), network, opened.log, opened.machine)
            .await
            .map_err(|err| io_error(&path, io::Error::other(err)))?;
        let node = Arc::new(Node {
            me,
            store: opened.id,
            timing,
            patience,
            raft,
            log,
            peers,
            states,
            indexes,
            changing: Arc::default(),
            last_change: Mutex::default(),
            reluctant: AtomicBool::new(false),
            contacts,
            step: Mutex::default(),
            leader: watch::Sender::new(None),
            closed: watch::Sender::new(false),
        });
        quorate_tasks::spawn("consensus-warden", warden::run(Arc::downgrade(&node)));
        tracing::info!(node = %me, store = %path.display(), id = %node.store, "consensus started");
        Ok(Self(node))
    }

    /// Makes this node the single voter of a new cluster, and waits until it leads. Does nothing
    /// when it is already a member of one.
    pub async fn found(&self) -> Result<(), Error> {
        let node = &self.0;
        let known = node.raft.is_initialized().await;
        if known.map_err(|err| Error::Stopped { because: err.to_string() })? {
            return Ok(());
        }
        let me = BTreeMap::from([(Name(node.me), Member { store: node.store })]);
        match node.raft.initialize(me).await {
            Ok(()) => {}
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => return Ok(()),
            Err(err) => return Err(Error::not_accepted(err.to_string())),
        }
        let mut leader = node.leader.subscribe();
        let leads = leader.wait_for(|leader| *leader == Some(node.me));
        match timeout_at(Instant::now() + node.stretch(limits::FOUND_WITHIN), leads).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(Error::unknown("the new cluster did not start in time")),
        }
    }

    /// Puts a command into the log and returns what it did, once a majority has it and this
    /// cluster's leader has applied it. Works on any node.
    ///
    /// After [`Error::NotAccepted`], the command has no effect, now or later. After
    /// [`Error::Unknown`], it may still take effect: read the state before repeating it.
    pub async fn propose(&self, command: M::Command) -> Result<M::Answer, Error> {
        self.propose_up_to(limits::COMMAND_BYTES_MAX, command).await
    }

    /// The same for a command that contains a whole state, with which a new cluster continues.
    pub async fn adopt(&self, command: M::Command) -> Result<M::Answer, Error> {
        self.propose_up_to(limits::STATE_BYTES_MAX, command).await
    }

    async fn propose_up_to(&self, max: usize, command: M::Command) -> Result<M::Answer, Error> {
        let bytes =
            serde_json::to_vec(&command).map_err(|err| Error::not_accepted(err.to_string()))?.len();
        if bytes > max {
            return Err(Error::TooLarge { bytes, max });
        }
        let ask = |within| Ask::Propose { command: command.clone(), within };
        match self.0.ask_leader(ask, self.0.patience).await? {
            Reply::Proposed(answer) => Ok(answer),
            _ => Err(Error::unknown("the coordinator sent an unexpected answer")),
        }
    }

    /// The state, with at least every change that any node had completed before this call.
    pub async fn read(&self) -> Result<Arc<M>, Error> {
        let node = &self.0;
        let until = Instant::now() + node.stretch(node.patience);
        let ask = |within| Ask::ReadIndex { within };
        let index = match node.ask_leader(ask, node.patience).await? {
            Reply::ReadIndex(index) => index,
            _ => return Err(Error::not_accepted("the coordinator sent an unexpected answer")),
        };
        let mut applied = node.indexes.clone();
        let reached = applied.wait_for(|applied| *applied >= index);
        match timeout_at(until, reached).await {
            Ok(Ok(_)) => Ok(self.state()),
            Ok(Err(_)) => Err(node.stopped_error()),
            Err(_) => Err(Error::not_accepted("this node has not caught up with the Raft log")),
        }
    }

    /// The state as far as this node has it.
    pub fn state(&self) -> Arc<M> {
        self.0.states.borrow().clone()
    }

    /// The state as far as this node has it, and each change of it.
    pub fn watch(&self) -> watch::Receiver<Arc<M>> {
        self.0.states.clone()
    }

    /// The leader, and each change of it; `None` while none has been heard of for `election_max`.
    pub fn leader(&self) -> watch::Receiver<Option<NodeId>> {
        self.0.leader.subscribe()
    }

    /// Whether this node leads, confirmed by a majority within `election_max`.
    pub fn is_leader(&self) -> bool {
        *self.0.leader.borrow() == Some(self.0.me)
    }

    /// Makes a started node a voter: first a learner and, once it has the log, a voter. Does
    /// nothing when it is one. Works on any node.
    pub async fn add(&self, node: NodeId) -> Result<(), Error> {
        let within = limits::MEMBER_WITHIN + limits::CATCH_UP_WITHIN;
        self.0.ask_leader(|within| Ask::Add { node, within }, within).await.map(drop)
    }

    /// Removes a node from the members. Does nothing when it is none. Works on any node.
    pub async fn remove(&self, node: NodeId) -> Result<(), Error> {
        let within = limits::MEMBER_WITHIN;
        self.0.ask_leader(|within| Ask::Remove { node, within }, within).await.map(drop)
    }

    /// This node's view of the Raft log and its members.
    pub fn status(&self) -> Status {
        let node = &self.0;
        let metrics = node.raft.metrics();
        let seen = metrics.borrow();
        let members = seen.membership_config.membership();
        let others = seen.replication.iter().flatten().filter(|(id, _)| id.0 != node.me);
        Status {
            me: node.me,
            leader: *node.leader.borrow(),
            voters: members.voter_ids().map(|id| id.0).collect(),
            voters_version: version(&seen.membership_config),
            learners: members.learner_ids().map(|id| id.0).collect(),
            changing: members.get_joint_config().len() > 1,
            raft_term: seen.current_term,
            last_log: seen.last_log_index,
            last_applied: *node.indexes.borrow(),
            snapshot_index: seen.snapshot.index(),
            purged: seen.purged.index(),
            progress: others.map(|(id, matched)| (id.0, matched.index())).collect(),
            quorum_heard_ms: seen.millis_since_quorum_ack,
            fault: seen.running_state.as_ref().err().map(ToString::to_string),
        }
    }

    /// Sets whether this node avoids leadership. A reluctant node campaigns only if no other does
    /// ([`limits::RELUCTANCE_MAX`]), and hands leadership over once another voter has the whole
    /// log. A single voter always leads.
    pub fn reluctant(&self, reluctant: bool) {
        self.0.reluctant.store(reluctant, Ordering::Relaxed);
    }

    /// Campaigns as soon as the other voters may listen, since the leader is known to be gone.
    /// Does nothing on a reluctant node. Returns at once.
    pub fn elect_now(&self) {
        self.0.contacts.set_gone(true);
    }

    /// Sets how long a round trip and a flush take together in this cluster, and how late a message
    /// may be because this host lacks processor time. Requests get that much more time.
    pub fn set_slowness(&self, step: Duration, lateness: Duration) {
        *self.0.step.lock().unwrap_or_else(PoisonError::into_inner) = step;
        self.0.peers.set_lateness(lateness);
    }

    /// How many waits of each kind have ended without an answer.
    pub fn timeouts(&self) -> Vec<(Timeout, u64)> {
        self.0.peers.timeouts.totals()
    }

    /// Stops taking part, ends all streams and closes the store file.
    pub async fn shutdown(&self) {
        let node = &self.0;
        if node.closed.send_replace(true) {
            return;
        }
        node.peers.close();
        if let Err(err) = node.raft.shutdown().await {
            tracing::warn!(error = %err, "consensus did not stop cleanly");
        }
        let log = node.log.clone();
        if let Err(err) = tokio::task::spawn_blocking(move || log.close()).await {
            tracing::warn!(error = %err, "the consensus store did not close cleanly");
        }
        node.leader.send_replace(None);
        tracing::info!(node = %node.me, "consensus stopped");
    }

    pub(crate) fn node(&self) -> &Arc<Node<M>> {
        &self.0
    }
}

/// The parts of a running node.
pub(crate) struct Node<M: Machine> {
    pub(crate) me: NodeId,
    pub(crate) store: StoreId,
    pub(crate) timing: Timing,
    patience: Duration,
    pub(crate) raft: Raft<M>,
    pub(crate) log: LogStore<M, Name>,
    pub(crate) peers: Arc<Peers<M>>,
    states: watch::Receiver<Arc<M>>,
    indexes: watch::Receiver<Option<u64>>,
    /// Held while the members are being changed from here.
    pub(crate) changing: Arc<tokio::sync::Mutex<()>>,
    /// The last change of voters that this process saw.
    pub(crate) last_change: Mutex<LastChange>,
    reluctant: AtomicBool,
    pub(crate) contacts: Arc<Contacts>,
    /// See [`Log::set_slowness`].
    step: Mutex<Duration>,
    pub(crate) leader: watch::Sender<Option<NodeId>>,
    closed: watch::Sender<bool>,
}

impl<M: Machine> Node<M> {
    pub(crate) fn closed(&self) -> bool {
        *self.closed.borrow()
    }

    pub(crate) fn closing(&self) -> watch::Receiver<bool> {
        self.closed.subscribe()
    }

    pub(crate) fn is_reluctant(&self) -> bool {
        self.reluctant.load(Ordering::Relaxed)
    }

    pub(crate) fn leads(&self) -> bool {
        self.raft.metrics().borrow().state == ServerState::Leader
    }

    pub(crate) fn is_running(&self) -> bool {
        self.raft.metrics().borrow().running_state.is_ok()
    }

    /// Extends a request's time by what slow lines, disks and processors add to it.
    pub(crate) fn stretch(&self, usual: Duration) -> Duration {
        let step = *self.step.lock().unwrap_or_else(PoisonError::into_inner);
        let step = step.max(self.log.flushes().took);
        usual + step * limits::REQUEST_STEPS + self.peers.lateness()
    }

    pub(crate) fn stopped(&self) -> No {
        let metrics = self.raft.metrics();
        let fault = metrics.borrow().running_state.as_ref().err().map(ToString::to_string);
        let because = match fault {
            Some(fault) => fault,
            None => "Quorate shut down consensus".to_owned(),
        };
        No::Stopped { because }
    }

    fn stopped_error(&self) -> Error {
        match self.stopped() {
            No::Stopped { because } => Error::Stopped { because },
            other => Error::Stopped { because: format!("{other:?}") },
        }
    }

    /// Sends a request to the leader, this node or another. Tries again while that is safe.
    async fn ask_leader(
        &self,
        ask: impl Fn(Duration) -> Ask<M>,
        within: Duration,
    ) -> Result<Reply<M>, Error> {
        let within = self.stretch(within);
        let until = Instant::now() + within;
        let mut because = "this node knows no coordinator".to_owned();
        // Whether an attempt may have succeeded unnoticed.
        let mut uncertain = false;
        loop {
            let left = until.saturating_duration_since(Instant::now());
            if self.closed() || !self.is_running() {
                return Err(self.stopped_error());
            }
            if left.is_zero() {
                self.peers.timeouts.note(Timeout::Majority, None, within);
                return Err(if uncertain {
                    Error::Unknown { because }
                } else {
                    Error::NotAccepted { because }
                });
            }
            let ask = ask(left);
            let (repeatable, changes) = (ask.repeatable(), ask.changes());
            match self.try_leader(ask, left).await {
                Attempt::Done(reply) => return Ok(reply),
                Attempt::Failed(err) => return Err(err),
                Attempt::NotDone(why) => because = why,
                Attempt::Unknown(why) if repeatable => {
                    uncertain |= changes;
                    because = why;
                }
                Attempt::Unknown(because) => return Err(Error::Unknown { because }),
            }
            let mut leader = self.leader.subscribe();
            tokio::select! {
                () = sleep(limits::RETRY_PAUSE.min(left)) => {}
                _ = leader.changed() => {}
            }
        }
    }

    async fn try_leader(&self, ask: Ask<M>, within: Duration) -> Attempt<M> {
        let (leader, store) = {
            let metrics = self.raft.metrics();
            let seen = metrics.borrow();
            let Some(leader) = seen.current_leader else {
                return Attempt::NotDone("this node knows no coordinator".to_owned());
            };
            let member = seen.membership_config.membership().get_node(&leader);
            (leader.0, member.map(|member| member.store))
        };
        let reply = if leader == self.me {
            Box::pin(self.perform(ask, Vec::new())).await
        } else {
            let within = within + limits::FORWARD_GRACE;
            match self.peers.ask(leader, store, ask, Vec::new(), within).await {
                Ok(reply) => reply,
                Err(Lost::NotSent(err)) => {
                    return Attempt::NotDone(format!("cannot reach coordinator {leader}: {err}"));
                }
                Err(Lost::NoAnswer(err)) => {
                    return Attempt::Unknown(format!("coordinator {leader} did not answer: {err}"));
                }
            }
        };
        match reply {
            Reply::No(No::NotLeader) => {
                Attempt::NotDone(format!("{leader} is no longer the coordinator"))
            }
            Reply::No(No::NotAccepted { because }) => Attempt::NotDone(because),
            Reply::No(No::Unknown { because }) => Attempt::Unknown(because),
            Reply::No(No::Replaced { node, because }) => {
                Attempt::Failed(Error::Replaced { node, because })
            }
            Reply::No(No::Behind { node, because }) => {
                Attempt::Failed(Error::Behind { node, because })
            }
            Reply::No(No::LastVoter { node }) => Attempt::Failed(Error::LastVoter { node }),
            Reply::No(No::Stopped { because }) => {
                Attempt::NotDone(format!("{leader} has stopped: {because}"))
            }
            reply => Attempt::Done(reply),
        }
    }
}

/// How one attempt at the leader ended.
#[allow(clippy::large_enum_variant)] // passed once, never stored
enum Attempt<M: Machine> {
    Done(Reply<M>),
    Failed(Error),
    /// Certainly without effect.
    NotDone(String),
    /// Perhaps with effect.
    Unknown(String),
}

fn io_error(path: &Path, source: io::Error) -> Error {
    Error::Io { path: path.to_owned(), source }
}
