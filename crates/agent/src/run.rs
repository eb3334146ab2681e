//! The loop of a node: gather, decide, perform, wait.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_core::authority::lease::Voters;
use quorate_core::authority::{Phase, Replacement};
use quorate_core::node::{self, Data, Decision, Feed, Job, NodeView, Promise, Server};
use quorate_core::report::Report;
use quorate_core::state::{Change, State};
use quorate_core::status::{Surrender, SurrenderReason};
use quorate_core::upstream::Upstream;
use quorate_core::{Because, Lsn, Moment, NodeId, Term, TimelineId};
use quorate_link::clock;
use quorate_postgres::{Promoted, history as timeline_history};
use tokio::sync::{mpsc, oneshot};

use crate::node::{Node, Order};
use crate::run::perform::{self, Message, Outcome, Running, spawn_proposal};
use crate::shared::limits::{
    CONFIRM_RETRY, CYCLE, IDLE_SUSPECT_MIN, LEASE_LOOK, MESSAGES_MAX, PROBE_GRACE, REJOIN_WAIT,
    YIELD,
};
use crate::term::reign::Reign;
use crate::wal::dial_ahead::Dialled;
use crate::wal::feed::FeedNews;

pub mod coordinator;
pub(crate) mod new_data;
pub(crate) mod perform;
pub(crate) mod replay_conflicts;
mod status;

/// A timeline's history: where each ancestor ended, oldest first.
pub type Forks = Vec<(TimelineId, Lsn)>;

/// State that the node's loop keeps between cycles.
pub struct Memory {
    /// The promise file's content.
    pub promise: Promise,
    /// Whether the local state has everything that consensus agreed on before this process began.
    current: bool,
    /// The job in progress.
    pub job: Option<Running>,
    /// Jobs begun so far.
    pub jobs: u64,
    /// The progress of the job.
    pub progress: Option<String>,
    /// Why the last job failed; forgotten when one succeeds.
    trouble: Option<String>,
    /// The WAL stream of the local standby.
    pub feed: Feed,
    /// Streams to the possible winners of the present term.
    pub dialled: BTreeMap<NodeId, Dialled>,
    /// Receives reports of the WAL stream.
    pub feed_news: mpsc::Sender<FeedNews>,
    /// Chooses the node from which the local standby streams.
    pub upstream: Upstream,
    /// When the local server last asked for a timeline that the writer never had.
    pub astray: Option<Moment>,
    /// Where the local WAL left the writer's history, once the writer has reported that.
    pub fork: Option<Lsn>,
    /// Where the frozen WAL ends, as reported in the present term.
    pub report: Option<Report>,
    /// The term that this node gave up, and why.
    pub surrender: Option<Surrender>,
    /// The term that ended with a handover to the cluster that follows, and the end of its commits.
    pub handed_over: Option<(Term, Lsn)>,
    /// When this node last gave up a term.
    pub stepped_down: Option<Moment>,
    /// The last promotion: its term, its result, and the history of the new timeline.
    pub promoted: Option<(Term, Promoted, Forks)>,
    /// This node's work as the writer.
    pub reign: Option<Reign>,
    /// Proposals under way.
    pub proposing: BTreeSet<&'static str>,
    /// The state of the data directory.
    pub data: Data,
    /// The last restore in place, and the last switch of versions, that `data` was compared with.
    replacement: (Option<Replacement>, Option<quorate_core::upgrade::Version>),
    /// Since when the present writer is promoted without serving clients: it lacks copies.
    writer_waits: Option<Moment>,
    /// Since when a starting server waits for WAL that no node sends.
    pub start_asks: Option<Moment>,
    restart: Option<oneshot::Sender<Result<(), String>>>,
    restarting: bool,
    document: u64,
    /// The reason that was logged last.
    logged: Because,
}

/// Runs a node until the process ends.
pub async fn run(node: Arc<Node>, mut orders: mpsc::Receiver<Order>) -> std::io::Result<()> {
    let (messages, mut inbox) = mpsc::channel(MESSAGES_MAX);
    let (feed_news, mut feeds) = mpsc::channel(MESSAGES_MAX);
    let mut memory = Memory::new(&node, feed_news)?;
    let mut state = node.parts.consensus.watch();
    let mut facts = node.parts.database.as_ref().map(|d| d.probes.facts());
    let mut server = node.parts.database.as_ref().map(|d| d.server.status());
    if let Some(database) = node.parts.database.clone() {
        quorate_tasks::spawn(
            "wake-postmaster",
            crate::database::wake_postmaster::run(Arc::clone(&database)),
        );
        let deleted_data = crate::database::deleted_data::run(Arc::clone(&database));
        quorate_tasks::spawn("deleted-data", deleted_data);
        quorate_tasks::spawn("server-watch", database.watch_server());
    }
    crate::features::symptoms::start(Arc::clone(&node))?;
    quorate_tasks::spawn("lag", crate::features::lag::run(Arc::clone(&node)));
    quorate_tasks::spawn("replay-conflicts", crate::run::replay_conflicts::run(Arc::clone(&node)));
    quorate_tasks::spawn(
        "wal-retention",
        crate::features::slots::wal_retention::run(Arc::clone(&node)),
    );
    quorate_tasks::spawn("validation", crate::features::validation::run(Arc::clone(&node)));
    quorate_tasks::spawn("alerts", crate::features::alerts::run(Arc::clone(&node)));
    quorate_tasks::spawn("fitness", crate::features::fitness::run(Arc::clone(&node)));
    quorate_tasks::spawn("wraparound", crate::features::vitals::wraparound::run(Arc::clone(&node)));
    quorate_tasks::spawn("standby-reads", crate::term::drain::watch_reads(Arc::clone(&node)));
    quorate_tasks::spawn("failback", crate::features::failback::run(Arc::clone(&node)));
    quorate_tasks::spawn("warm", crate::features::warm::run(Arc::clone(&node)));
    quorate_tasks::spawn("analyze", crate::features::analyze::run(Arc::clone(&node)));
    if memory.promise == Promise::Lost {
        quorate_tasks::spawn("confirm-state", confirm(Arc::clone(&node), messages.clone()));
    }
    let mut was_probed = false;
    let mut before = node.parts.consensus.state();
    loop {
        let now = Arc::clone(&state.borrow_and_update());
        if !Arc::ptr_eq(&std::mem::replace(&mut before, Arc::clone(&now)), &now) {
            node.parts.health.idle.interrupt();
        }
        let awaits_lease = |it: &Reign| !it.own.open && !node.parts.health.lease_clear(it.own.term);
        let awaits_lease = memory.reign.as_ref().is_some_and(awaits_lease);
        cycle(&node, &mut memory, &messages, &now).await;
        let pause = match (awaits_lease, std::mem::take(&mut was_probed)) {
            (true, _) => LEASE_LOOK,
            // The next probe's answer causes a cycle anyway.
            (false, true) => quorate_tasks::until_tick(CYCLE) + PROBE_GRACE,
            (false, false) => quorate_tasks::until_tick(CYCLE),
        };
        tokio::select! {
            _ = state.changed() => {}
            () = node.wake.notified() => {}
            () = changed(&mut facts) => was_probed = true,
            () = changed(&mut server) => {}
            Some(message) = inbox.recv() => memory.take(&node, message),
            Some(news) = feeds.recv() => memory.take_feed(&node, news),
            Some(order) = orders.recv() => memory.take_order(&node, order).await,
            () = tokio::time::sleep(pause) => {}
        }
    }
}

/// Waits until this node has everything that a majority has agreed on so far.
async fn confirm(node: Arc<Node>, messages: mpsc::Sender<Message>) {
    while let Err(e) = node.parts.consensus.read().await {
        tracing::debug!(error = %e, "cannot confirm the cluster's state yet");
        tokio::time::sleep(CONFIRM_RETRY).await;
    }
    let _ = messages.send(Message::Current).await;
}

async fn changed<T>(watched: &mut Option<tokio::sync::watch::Receiver<T>>) {
    if let Some(watched) = watched
        && watched.changed().await.is_ok()
    {
        return;
    }
    std::future::pending().await
}

async fn cycle(
    node: &Arc<Node>,
    memory: &mut Memory,
    messages: &mpsc::Sender<Message>,
    state: &State,
) {
    take_in(node, memory, messages, state);
    let upstream = memory.upstream_of(node, state);
    let decision = node::decide(&memory.view(node, state, upstream));
    memory.log(&decision);
    // Before the report: no heartbeat may announce a fence that is not complete.
    perform::perform(node, memory, messages, &decision.actions).await;
    admit_reads(node, memory, state);
    status::publish(node, memory, state, &decision);
}

/// Opens the gate for reads while the server is a standby whose reads see every replayed commit,
/// and no job changes it.
///
/// [`perform::perform`] closes the gate before such a job begins. This function closes it if the
/// server changes by itself.
fn admit_reads(node: &Node, memory: &Memory, state: &State) {
    let reads = &node.parts.reads;
    let standby =
        node.parts.database.as_ref().is_some_and(|d| d.probes.is_standby_that_shows_all());
    let quiet = memory.job.as_ref().is_none_or(|r| r.job == Job::Freeze);
    // The record names this node as the writer: the last probe may be from before its promotion.
    let named =
        state.authority.phase != Phase::Electing && state.authority.writer == Some(node.parts.me);
    match (standby && quiet && !named && memory.reign.is_none(), reads.term()) {
        (true, None) => {
            let term = reads.next_term();
            reads.open(term);
            reads.renew(term, Moment(u64::MAX));
        }
        (false, Some(_)) => reads.close(),
        (true, Some(_)) | (false, None) => {}
    }
}

/// Updates everything on this node that depends on the replicated state.
fn take_in(node: &Arc<Node>, memory: &mut Memory, messages: &mpsc::Sender<Message>, state: &State) {
    let parts = &node.parts;
    let term = state.authority.term;
    let members: BTreeSet<NodeId> = state.nodes.keys().copied().collect();
    let consensus = parts.consensus.status();
    let voters = Voters { names: consensus.voters, version: consensus.voters_version };
    let promised = matches!(memory.promise, Promise::Kept(_));
    parts.health.set_cluster(term, voters, &members, promised);
    parts.health.check_invariants(&state.authority);
    let document = state.document();
    parts.health.set_strict(document.strict_reads);
    parts.health.set_suspect_after(document.suspect_after());
    let is_settled =
        state.authority.phase == Phase::Serving && state.lead.leads() && !node.awaits_calm();
    if !is_settled || document.suspect_after() < IDLE_SUSPECT_MIN {
        parts.health.idle.interrupt();
    }
    // After a switch of versions, the other nodes learn only now that the lease is free.
    let is_switching =
        state.authority.is_switching_version() && state.authority.phase == Phase::Electing;
    if memory.surrender.as_ref().is_some_and(|s| s.term < term && !is_switching) {
        memory.surrender = None;
    }
    if memory.report.as_ref().is_some_and(|r| r.term != term) {
        memory.report = None;
    }
    let incomplete = memory.data.needs_log();
    let stale = |r: &Running| {
        r.term < term
            && (matches!(r.job, Job::Clone | Job::Rewind) || incomplete && r.job == Job::Start)
    };
    if memory.job.as_ref().is_some_and(stale)
        && let Some(running) = memory.job.take()
    {
        tracing::info!(job = ?running.job, "cancelled a job because another term began");
        running.cancel();
        memory.data = perform::data_of(node);
    }
    // The server may have ended while no job ran, or a restore may have replaced its data.
    let replacement = (state.authority.replacement, state.authority.version);
    if memory.job.is_none() && (memory.data.needs_log() || memory.replacement != replacement) {
        memory.replacement = replacement;
        memory.data = perform::data_of(node);
    }
    if let Some(reign) = &mut memory.reign {
        reign.observe(node);
        match (&state.authority.switchover, &reign.gave_up) {
            (None, _) => {
                reign.gave_up = None;
                if reign.drains() {
                    reign.resume(node);
                }
            }
            (Some(_), Some(why)) => {
                let text = format!("the writer aborted the switchover: {why}");
                let because = Because::new("op-switchover", text);
                let change = Change::DropSwitchover { term: reign.own.term, because };
                spawn_proposal(node, memory, messages, "drop-switchover", change);
            }
            (Some(_), None) => {}
        }
    }
    record_baseline(node, memory, messages);
    let version = state.document_version();
    if version != memory.document
        && members.contains(&parts.me)
        && let Some(database) = &parts.database
        && memory.data == Data::Ready
        && memory.job.is_none()
    {
        let settings = database.config.settings(state, parts.me, database.config.part());
        database.config.change_settings(|now| *now = settings);
        memory.document = version;
    }
    let other_writer = state.authority.writer.filter(|w| *w != parts.me);
    let word = other_writer.and_then(|w| parts.health.status_of(w)?.writer);
    let word = word.filter(|word| word.term == term);
    let (open, serves) = (word.is_some(), word.is_some_and(|word| word.serving));
    memory.writer_waits = (open && !serves).then(|| memory.writer_waits.unwrap_or_else(clock::now));
    memory.start_with_log(node, &state.authority, open);
    identify(node, memory, messages, state);
}

/// Records the collations of a winner whose host sorts differently, before it serves.
fn record_baseline(node: &Arc<Node>, memory: &mut Memory, messages: &mpsc::Sender<Message>) {
    if let Some(Reign { own, .. }) = &memory.reign
        && let quorate_core::admission::Admission::Record(defects) = &own.admission
    {
        let change = Change::SetBaseline { term: own.term, defects: defects.clone() };
        spawn_proposal(node, memory, messages, "baseline", change);
    }
}

/// Records the database's system identifier for the cluster, once. Later, compares the local one
/// with it.
fn identify(
    node: &Arc<Node>,
    memory: &mut Memory,
    messages: &mpsc::Sender<Message>,
    state: &State,
) {
    let Some(database) = &node.parts.database else { return };
    let facts = database.probes.facts();
    let Some(ours) = facts.borrow().probe.as_ref().map(|p| p.system_id) else { return };
    match state.system_id {
        Some(theirs)
            if theirs != ours && memory.job.is_none() && !database.directory.is_other_version() =>
        {
            memory.data = Data::Refused(format!(
                "the data directory holds data of another cluster (system identifier {ours}), not \
                 the cluster's ({theirs}). If another node is the writer, rename the directory, \
                 keep it, and restart Quorate to copy the writer's data"
            ));
        }
        Some(_) => {}
        None => {
            let change = Change::SystemId { system_id: ours };
            spawn_proposal(node, memory, messages, "system-id", change);
        }
    }
}

impl Memory {
    fn new(node: &Node, feed_news: mpsc::Sender<FeedNews>) -> std::io::Result<Self> {
        let data = perform::data_of(node);
        // `quorate init` creates the first node's file. A node that has just joined has none, and
        // may begin without, as it is in no commit rule yet.
        let promise = node.parts.promise.read()?.unwrap_or(Promise::Lost);
        Ok(Self {
            promise,
            current: false,
            job: None,
            jobs: 0,
            progress: None,
            trouble: None,
            feed: Feed::Closed,
            dialled: BTreeMap::new(),
            feed_news,
            upstream: Upstream::default(),
            astray: None,
            fork: None,
            report: None,
            surrender: None,
            handed_over: None,
            stepped_down: None,
            promoted: None,
            reign: None,
            proposing: BTreeSet::new(),
            data,
            replacement: (None, None),
            writer_waits: None,
            start_asks: None,
            restart: None,
            restarting: false,
            document: 0,
            logged: Because::default(),
        })
    }

    fn view<'a>(&'a self, node: &Node, state: &'a State, upstream: Option<NodeId>) -> NodeView<'a> {
        let term = state.authority.term;
        let writer_word = state
            .authority
            .writer
            .filter(|w| *w != node.parts.me)
            .and_then(|w| node.parts.health.status_of(w))
            .and_then(|s| s.writer);
        let word = writer_word.filter(|w| w.term == term);
        let me = node.parts.me;
        let is_silent =
            node.parts.database.as_ref().is_some_and(|d| d.probes.fact() == Server::Hung);
        let is_irreplaceable =
            is_silent && self.reign.is_some() && node.with_view(|cluster| !cluster.can_replace(me));
        NodeView {
            me,
            kind: node.parts.kind,
            state,
            promise: self.promise,
            current: self.current,
            server: node
                .parts
                .database
                .as_ref()
                .map_or(Server::Down, |d| d.probes.fact_as(is_irreplaceable)),
            data: self.data.clone(),
            job: self.job.as_ref().map(|r| r.job),
            feed: self.feed,
            report: self.report.as_ref(),
            surrender: self.surrender.as_ref(),
            reign: self.reign.as_ref().map(|r| &r.own),
            writer_open: word.is_some(),
            writer_serving: word.as_ref().is_some_and(|w| w.serving)
                || node.following.source_serves(state)
                    && !node.with_view(quorate_core::follow::waits_to_copy),
            writer_waits: self
                .writer_waits
                .is_some_and(|at| clock::now().since(at) > node.slowness().stretch(REJOIN_WAIT)),
            lease_clear: node.parts.health.lease_clear(term) && node.following.may_serve(state),
            upstream,
            restart: self.restart.is_some() && !self.restarting || node.anchor.wants_restart(term),
            starved: node.parts.database.as_ref().is_some_and(|d| d.config.lacks_resources()),
            yields: self.stepped_down.is_some_and(|at| clock::now().since(at) < YIELD)
                && !word.is_some_and(|w| w.serving),
            disk_error: node.parts.health.symptoms().disk_error,
        }
    }

    /// Logs the reason for a decision, if it has changed.
    fn log(&mut self, decision: &Decision) {
        if decision.because != self.logged {
            tracing::info!(
                rule = decision.because.rule,
                doing = ?decision.doing,
                "{}", decision.because.sentence
            );
            self.logged = decision.because.clone();
        }
    }

    fn take(&mut self, node: &Arc<Node>, message: Message) {
        match message {
            Message::JobDone { job, outcome } => {
                // A cancelled job may have ended before its cancellation.
                if self.job.as_ref().is_some_and(|running| running.id == job) {
                    self.job_done(node, outcome);
                }
            }
            Message::Current => self.current = true,
            Message::Progress(text) => self.progress = Some(text),
            Message::Marked { term, rule } => {
                if let Some(reign) = self.reign.as_mut().filter(|r| r.own.term == term)
                    && reign.own.rule == rule
                {
                    reign.own.marked = Some(rule);
                    reign.own.marker_error = None;
                }
            }
            Message::MarkerFailed { term, why } => {
                if let Some(reign) = self.reign.as_mut().filter(|r| r.own.term == term) {
                    reign.own.marker_error = Some(why);
                }
            }
            Message::Drained { term, result } => self.drained(node, term, result),
            Message::Proposed { what } => {
                self.proposing.remove(what);
            }
        }
    }

    fn drained(&mut self, node: &Arc<Node>, term: Term, result: Result<Option<Lsn>, String>) {
        let Some(reign) = self.reign.as_mut().filter(|r| r.own.term == term) else { return };
        let why = match result {
            Ok(end) => {
                // After an abort, clients may have committed more.
                (reign.own.drained, reign.handed_over) = (true, end.filter(|_| reign.drains()));
                return;
            }
            Err(why) => why,
        };
        tracing::warn!(%term, why, "this node aborted the switchover and is serving clients again");
        reign.gave_up = Some(why);
        reign.resume(node);
    }

    fn job_done(&mut self, node: &Arc<Node>, outcome: Outcome) {
        let job = self.job.take().map(|r| r.job);
        self.progress = None;
        self.data = match (&self.data, perform::data_of(node)) {
            (Data::Refused(why), Data::Ready) => Data::Refused(why.clone()),
            (_, found) => found,
        };
        if let Some(database) = &node.parts.database {
            database.probes.look();
        }
        self.trouble = match &outcome {
            Outcome::Failed { what, why } => Some(format!("could not {what}: {why}")),
            Outcome::Spoilt { why } => Some(why.clone()),
            Outcome::Done
            | Outcome::Frozen(_)
            | Outcome::Promoted { .. }
            | Outcome::NotPromoted { .. } => None,
        };
        match outcome {
            Outcome::Done if job == Some(Job::Start) => {
                self.restarting = false;
                if let Some(answer) = self.restart.take() {
                    let _ = answer.send(Ok(()));
                }
            }
            Outcome::Done if job == Some(Job::Stop) => self.restarting = self.restart.is_some(),
            Outcome::Done => {}
            Outcome::Frozen(report) => {
                tracing::info!(term = %report.term, lsn = %report.lsn, "froze the WAL");
                self.report = Some(report);
            }
            Outcome::Promoted { term, promoted } => {
                let forks = self.history(node, &promoted);
                self.promoted = Some((term, promoted, forks));
            }
            Outcome::NotPromoted { term, why } => {
                tracing::warn!(%term, why, "the promotion failed");
                perform::surrender(node, self, term, SurrenderReason::BadPromotion);
            }
            Outcome::Failed { .. } => {}
            Outcome::Spoilt { why } => {
                tracing::warn!(why, "the rewind failed: this node copies the data directory")
            }
        }
    }

    /// The new timeline's history: that of the WAL before the promotion, and the fork itself.
    fn history(&self, node: &Node, promoted: &Promoted) -> Vec<(TimelineId, Lsn)> {
        let Some(report) = &self.report else {
            // This process began after the report. PostgreSQL's history file has the same.
            let Some(database) = &node.parts.database else { return Vec::new() };
            return timeline_history(&database.options, promoted.tli)
                .inspect_err(|e| tracing::error!(error = %e, "cannot read the timeline's history"))
                .unwrap_or_default();
        };
        let owner = report.owner();
        let mut forks: Vec<_> =
            report.forks.iter().copied().take_while(|(t, _)| *t != owner).collect();
        forks.push((owner, promoted.fork_lsn));
        forks
    }

    async fn take_order(&mut self, node: &Arc<Node>, order: Order) {
        match order {
            Order::Resume(term, done) => {
                let lasts = node.parts.consensus.state().authority.term == term;
                if let Some(reign) =
                    self.reign.as_mut().filter(|it| lasts && it.own.term == term && !it.drains())
                {
                    reign.resume(node);
                }
                let _ = done.send(());
            }
            Order::Restart(answer) => self.restart = Some(answer),
            Order::Rebuild(answer) => {
                let result = self.rebuild(node).await;
                let _ = answer.send(result);
            }
        }
    }

    async fn rebuild(&mut self, node: &Arc<Node>) -> Result<(), String> {
        let Some(database) = &node.parts.database else {
            return Err("a witness has no data directory".to_owned());
        };
        let state = node.parts.consensus.state();
        if state.authority.writer == Some(node.parts.me) {
            return Err("this node is the writer: switch over first".to_owned());
        }
        if let Some(running) = self.job.take() {
            running.cancel();
        }
        database.relays.feed.close().await;
        self.feed = Feed::Closed;
        database.directory.spoil().map_err(|e| e.to_string())?;
        self.data = Data::Spoilt;
        Ok(())
    }
}
