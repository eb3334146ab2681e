//! Performs the actions of a decision. An action that takes time runs as a job, which reports its
//! result in a message.

use std::sync::{Arc, Mutex};

use quorate_core::node::{Action, Data, Feed, Job};
use quorate_core::report::Report;
use quorate_core::state::Change;
use quorate_core::status::{Surrender, SurrenderReason};
use quorate_core::{Because, Lsn, NodeId, Term, TimelineId};
use quorate_postgres::{Mode, Promoted, Settings};
use quorate_replication::Target;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::database::{Database, Part};
use crate::features::follow::{self, FromSource};
use crate::features::slots::anchor::{self, winner::Winner};
use crate::node::Node;
use crate::run::Memory;
use crate::run::new_data::{clone, install, rewind};
use crate::shared::limits::JOB_RETRY;
use crate::term::reign::Reign;
use crate::wal::dial_ahead;
use crate::wal::feed::{Copy, Follow};

/// Messages from jobs and other tasks to the loop.
#[derive(Debug)]
pub enum Message {
    /// A job ended.
    JobDone {
        /// Its number.
        job: u64,
        /// Its result.
        outcome: Outcome,
    },
    /// The local state has everything that consensus agreed on before this process began.
    Current,
    /// The progress of the job, for people.
    Progress(String),
    /// A commit set holds the marker that was written under this rule.
    Marked { term: Term, rule: u64 },
    /// An attempt to write the marker has failed.
    MarkerFailed { term: Term, why: String },
    /// The preparation of a switchover ended; that of a handover with the end of the WAL.
    Drained { term: Term, result: Result<Option<Lsn>, String> },
    /// A proposal to consensus ended.
    Proposed { what: &'static str },
}

/// How a job ended.
#[derive(Debug)]
pub enum Outcome {
    /// It succeeded.
    Done,
    /// The WAL is frozen, and ends as reported.
    Frozen(Report),
    /// The server is promoted.
    Promoted { term: Term, promoted: Promoted },
    /// The promotion failed: this node gives up the term.
    NotPromoted { term: Term, why: String },
    /// It failed. The next decision may try it again.
    Failed { what: &'static str, why: String },
    /// A rewind that left the data unusable.
    Spoilt { why: String },
}

/// A job in progress.
pub struct Running {
    /// Its number.
    pub id: u64,
    /// The kind of job.
    pub job: Job,
    /// The term it was decided in.
    pub term: Term,
    task: JoinHandle<()>,
}

impl Running {
    /// Cancels it, and ends the processes that it started.
    pub fn cancel(self) {
        self.task.abort();
    }
}

/// Performs the actions of one decision, in order.
pub async fn perform(
    node: &Arc<Node>,
    memory: &mut Memory,
    messages: &mpsc::Sender<Message>,
    actions: &[Action],
) {
    for action in actions {
        perform_one(node, memory, messages, action).await;
    }
}

async fn perform_one(
    node: &Arc<Node>,
    memory: &mut Memory,
    messages: &mpsc::Sender<Message>,
    action: &Action,
) {
    let parts = &node.parts;
    if ends_reads(action) {
        // Before it begins: a session that outlived its server's promotion could write (R10).
        parts.reads.close();
    }
    match action {
        Action::Promise { term } => promise(node, memory, *term).await,
        Action::Fence => fence(node, memory),
        Action::CloseFeed => close_feed(node, memory).await,
        Action::Bootstrap => spawn_job(node, memory, messages, Job::Bootstrap, Plan::Bootstrap),
        Action::StartServer => spawn_job(node, memory, messages, Job::Start, Plan::Start),
        Action::StopServer => {
            spawn_job(node, memory, messages, Job::Stop, Plan::Stop(Mode::Immediate));
        }
        Action::ShutServer => {
            spawn_job(node, memory, messages, Job::Stop, Plan::Stop(Mode::Fast));
        }
        Action::Freeze { term } => {
            spawn_job(node, memory, messages, Job::Freeze, Plan::Freeze(*term));
        }
        Action::Promote { term, timeline } => {
            let plan = Plan::Promote(*term, *timeline, memory.report.as_ref().map(|r| r.timeline));
            spawn_job(node, memory, messages, Job::Promote, plan);
        }
        Action::Follow { from, term } => follow(node, memory, *from, *term),
        Action::Clone { from, term } => {
            spawn_job(node, memory, messages, Job::Clone, Plan::Clone(*from, *term));
        }
        Action::Rewind { from, term } => {
            spawn_job(node, memory, messages, Job::Rewind, Plan::Rewind(*from, *term));
        }
        Action::ExchangeVersion { major } => {
            release_former_term(node, memory);
            spawn_job(node, memory, messages, Job::Install, Plan::ExchangeVersion(*major));
        }
        Action::Install { timeline } => {
            spawn_job(node, memory, messages, Job::Install, Plan::Install(*timeline));
        }
        Action::BeginReign { term, rule } => {
            let facts = memory.promoted.clone().filter(|(t, _, _)| t == term);
            if let Some((_, promoted, forks)) = facts {
                memory.reign = Reign::begin(node, *term, rule, promoted, forks);
            } else {
                surrender(node, memory, *term, SurrenderReason::BadPromotion);
            }
        }
        Action::AdoptRule { term, rule } => {
            if parts.aggregator.set_rule(*term, rule.clone())
                && let Some(reign) = &mut memory.reign
            {
                reign.own.rule = rule.generation;
            }
        }
        Action::Mark { term: _, rule } => {
            if let Some(reign) = &mut memory.reign {
                reign.mark(node, *rule, messages.clone());
            }
        }
        Action::ProposeOpened { term } => propose_opened(node, memory, messages, *term),
        Action::CloseRule { term, generation } => {
            let change = Change::CloseRule { term: *term, generation: *generation };
            spawn_proposal(node, memory, messages, "close-rule", change);
        }
        Action::Open { term } => {
            if let Some(reign) = &mut memory.reign {
                reign.own.open = true;
                parts.gate.open(*term);
                parts.health.renew_gate();
                tracing::info!(%term, "serving clients");
            }
        }
        Action::Drain { term: _, target } => {
            if let Some(reign) = &mut memory.reign {
                reign.drain(node, *target, messages.clone());
            }
        }
        Action::Surrender { term, reason } => surrender(node, memory, *term, *reason),
    }
}

/// Whether the server stops answering reads as a standby when this action begins.
fn ends_reads(action: &Action) -> bool {
    match action {
        Action::Bootstrap
        | Action::StopServer
        | Action::ShutServer
        | Action::Promote { .. }
        | Action::Clone { .. }
        | Action::Rewind { .. }
        | Action::Install { .. }
        | Action::ExchangeVersion { .. }
        | Action::BeginReign { .. } => true,
        Action::Promise { .. }
        | Action::Fence
        | Action::CloseFeed
        | Action::StartServer
        | Action::Freeze { .. }
        | Action::Follow { .. }
        | Action::AdoptRule { .. }
        | Action::Mark { .. }
        | Action::ProposeOpened { .. }
        | Action::CloseRule { .. }
        | Action::Open { .. }
        | Action::Drain { .. }
        | Action::Surrender { .. } => false,
    }
}

async fn promise(node: &Arc<Node>, memory: &mut Memory, term: Term) {
    #[cfg(feature = "sabotage")]
    if crate::shared::sabotage::is("promise") {
        memory.promise = quorate_core::node::Promise::Kept(term);
        return;
    }
    if node.parts.database.is_some() && node.slowness().round_trip >= dial_ahead::ROUND_TRIP_MIN {
        let cohort = node.parts.consensus.state().authority.cohort();
        let others = cohort.into_iter().filter(|other| *other != node.parts.me);
        memory.dialled = dial_ahead::dial(&node.parts.links, others);
    }
    let shared = Arc::clone(node);
    let written = tokio::task::spawn_blocking(move || shared.parts.promise.write(term)).await;
    match written {
        Ok(Ok(())) => {
            memory.promise = quorate_core::node::Promise::Kept(term);
            memory.report = None;
            tracing::info!(%term, "promised to reject all earlier terms");
        }
        Ok(Err(e)) => tracing::error!(error = %e, %term, "cannot write the promise file"),
        Err(e) => tracing::error!(error = %e, %term, "cannot write the promise file"),
    }
}

/// Stops answering clients, confirming commits and sending WAL as the writer.
fn fence(node: &Arc<Node>, memory: &mut Memory) {
    node.parts.gate.close();
    node.parts.aggregator.fence();
    node.parts.health.ask(None);
    node.reigning.send_replace(None);
    if let Some(reign) = memory.reign.take() {
        memory.handed_over = reign.handed_over.map(|end| (reign.own.term, end));
        tracing::warn!("fenced: this node no longer answers clients as the writer");
    }
}

async fn close_feed(node: &Arc<Node>, memory: &mut Memory) {
    #[cfg(feature = "sabotage")]
    if crate::shared::sabotage::is("promise") && matches!(memory.feed, Feed::Open { .. }) {
        return;
    }
    if let Some(database) = &node.parts.database
        && memory.feed != Feed::Closed
    {
        database.relays.feed.close().await;
    }
    memory.feed = Feed::Closed;
}

fn follow(node: &Arc<Node>, memory: &mut Memory, from: NodeId, term: Term) {
    let Some(database) = &node.parts.database else { return };
    #[cfg(feature = "sabotage")]
    if matches!(memory.feed, Feed::Open { term: old, .. } if old < term)
        && crate::shared::sabotage::lingers()
    {
        return;
    }
    let is_source = from == node.parts.me;
    let cascaded = !is_source && node.parts.consensus.state().authority.writer != Some(from);
    let target = Follow {
        me: node.parts.me,
        from,
        cascaded,
        term,
        links: node.parts.links.clone(),
        database: Arc::clone(database),
        news: memory.feed_news.clone(),
        timelines: Mutex::default(),
        dialled: Mutex::new(std::mem::take(&mut memory.dialled).remove(&from)),
    };
    node.following.forget_feed();
    database.relays.feed.set_target(Some(match is_source {
        true => Arc::new(FromSource { node: Arc::clone(node), local: target }),
        false => Arc::new(target),
    }));
    memory.feed = Feed::Open { from, term };
    if !is_source {
        tracing::info!(%from, %term, "requesting WAL from another node");
    }
}

pub fn surrender(node: &Arc<Node>, memory: &mut Memory, term: Term, reason: SurrenderReason) {
    fence(node, memory);
    let end = memory.handed_over.filter(|(of, _)| *of == term).map(|(_, end)| end);
    tracing::warn!(%term, reason = reason.words(), "this node resigned as the writer");
    memory.surrender = Some(Surrender { term, reason, released: true, end });
    memory.stepped_down = Some(quorate_link::clock::now());
}

/// Reports that this fenced node has released its lease, if its switch of versions has ended the term.
fn release_former_term(node: &Node, memory: &mut Memory) {
    let state = node.parts.consensus.state();
    if let Some(own) = state.authority.reigns.last().filter(|reign| reign.node == node.parts.me) {
        memory.surrender = Some(Surrender {
            term: own.term,
            reason: SurrenderReason::Switchover,
            released: true,
            end: None,
        });
    }
}

fn propose_opened(
    node: &Arc<Node>,
    memory: &mut Memory,
    messages: &mpsc::Sender<Message>,
    term: Term,
) {
    let Some(reign) = &memory.reign else { return };
    let promoted = &reign.promoted;
    let text = format!(
        "{} is the writer on timeline {}, starting at {}",
        node.parts.me, promoted.tli, promoted.fork_lsn
    );
    let change = Change::Opened {
        term,
        fork: promoted.fork_lsn,
        next_xid: promoted.next_xid,
        because: Because::new("R9", text),
    };
    spawn_proposal(node, memory, messages, "opened", change);
}

/// Proposes a change unless the same proposal is under way.
pub fn spawn_proposal(
    node: &Arc<Node>,
    memory: &mut Memory,
    messages: &mpsc::Sender<Message>,
    what: &'static str,
    change: Change,
) {
    if !memory.proposing.insert(what) {
        return;
    }
    let (node, messages) = (Arc::clone(node), messages.clone());
    quorate_tasks::spawn("proposal", async move {
        match node.propose(change).await {
            Ok(quorate_core::Answer::Done) => {}
            Ok(quorate_core::Answer::Refused { because }) => {
                tracing::debug!(what, because, "proposal refused");
            }
            Err(e) => tracing::debug!(what, error = %e, "proposal failed"),
        }
        let _ = messages.send(Message::Proposed { what }).await;
    });
}

/// A job and its parameters.
enum Plan {
    Bootstrap,
    Start,
    Stop(Mode),
    Freeze(Term),
    /// The term, the new timeline, and the timeline of the server's WAL.
    Promote(Term, TimelineId, Option<TimelineId>),
    Clone(NodeId, Term),
    Rewind(NodeId, Term),
    Install(TimelineId),
    ExchangeVersion(u32),
}

fn spawn_job(
    node: &Arc<Node>,
    memory: &mut Memory,
    messages: &mpsc::Sender<Message>,
    job: Job,
    plan: Plan,
) {
    if memory.job.is_some() {
        return;
    }
    let Some(database) = node.parts.database.clone() else { return };
    let term = node.parts.consensus.state().authority.term;
    memory.progress = None;
    memory.jobs += 1;
    let id = memory.jobs;
    let (node, messages) = (Arc::clone(node), messages.clone());
    let rejoins = matches!(plan, Plan::Clone(..) | Plan::Rewind(..));
    if rejoins || job == Job::Install {
        node.anchor.forget();
    }
    let fork = if rejoins { memory.fork.take() } else { None };
    let task = quorate_tasks::spawn("job", async move {
        if let (Plan::Clone(_, term) | Plan::Rewind(_, term), Some(fork)) = (&plan, fork) {
            keep_tail(&database, *term, fork).await;
        }
        let outcome = match plan {
            Plan::Bootstrap => bootstrap(&node, &database).await,
            Plan::Start => start(&node, &database).await,
            Plan::Stop(mode) => match database.stop(mode).await {
                Ok(()) => Outcome::Done,
                Err(e) => failed("stop the server", &e),
            },
            Plan::Freeze(term) => match database.freeze(term).await {
                Ok(report) => Outcome::Frozen(report),
                Err(e) => failed("read the end of the WAL", &e),
            },
            Plan::Promote(term, timeline, from) => {
                promote(&node, &database, term, timeline, from).await
            }
            Plan::Clone(from, term) => clone(&node, &database, (from, term), &messages).await,
            Plan::Rewind(from, term) => rewind(&node, &database, (from, term), &messages).await,
            Plan::ExchangeVersion(major) => match database.exchange_version(major).await {
                Ok(()) => Outcome::Done,
                Err(e) => failed("change the major version", &e),
            },
            Plan::Install(timeline) => install(&database, timeline).await,
        };
        if let Outcome::Failed { what, why } = &outcome {
            tracing::warn!(what, why, "a step failed, trying again");
            tokio::time::sleep(JOB_RETRY).await;
        }
        let _ = messages.send(Message::JobDone { job: id, outcome }).await;
    });
    memory.job = Some(Running { id, job, term, task });
}

/// Saves diverged WAL before it is removed. If that fails, such as on a full disk, the node rejoins
/// without.
async fn keep_tail(database: &Database, term: Term, fork: Lsn) {
    match database.wal.keep_tail(term, fork).await {
        Ok(path) => tracing::info!(%fork, path = %path.display(), "saved the diverged WAL"),
        Err(e) => tracing::warn!(%fork, error = %e, "cannot save the diverged WAL"),
    }
}

pub(crate) fn failed(what: &'static str, error: &quorate_postgres::Error) -> Outcome {
    let mut why = error.to_string();
    let mut source = std::error::Error::source(error);
    while let Some(cause) = source {
        why += &format!(": {cause}");
        source = cause.source();
    }
    Outcome::Failed { what, why: format!("{why}. {}", error.hint()) }
}

/// The settings for a start: every server starts as a standby.
pub(crate) fn as_standby(node: &Node, database: &Database) -> Settings {
    database.config.settings(&node.parts.consensus.state(), node.parts.me, Part::Standby)
}

async fn bootstrap(node: &Node, database: &Database) -> Outcome {
    let Some(password) = &node.parts.superuser_password else {
        let why = "the superuser's password file is missing: `quorate init` creates it".to_owned();
        return Outcome::Failed { what: "create the data directory", why };
    };
    match database.bootstrap(password, &as_standby(node, database)).await {
        Ok(()) => Outcome::Done,
        Err(e) => failed("create the data directory", &e),
    }
}

async fn start(node: &Node, database: &Database) -> Outcome {
    anchor::before_start(node, database).await;
    match database.start(&as_standby(node, database)).await {
        Ok(()) => Outcome::Done,
        Err(e) => {
            database.server.stop(Mode::Immediate).await;
            failed("start the server", &e)
        }
    }
}

async fn promote(
    node: &Arc<Node>,
    database: &Arc<Database>,
    term: Term,
    timeline: TimelineId,
    from: Option<TimelineId>,
) -> Outcome {
    let state = node.parts.consensus.state();
    let settings = database.config.settings(&state, node.parts.me, Part::Writer);
    // A lower setting needs a restart, which would prolong a failover.
    let anew = match from.filter(|_| state.authority.planned) {
        Some(from) if database.config.lowers(&settings).await.unwrap_or(false) => Some(from),
        Some(_) | None => None,
    };
    let is_mute = database.directory.data() == Data::Mute;
    let replayed = if is_mute { Ok(()) } else { database.replay_tail(term).await };
    let mut winner = Winner::new(node, database, &state);
    let (anchor, held) = winner.needs_restart().await.unzip();
    let promoted = match (replayed, anew.or(held.map(|held| from.unwrap_or(held)))) {
        (Err(error), _) => Err(error),
        _ if is_mute => {
            tracing::info!(
                "starting PostgreSQL as the primary: as a standby it accepts no connections \
                 without more WAL"
            );
            database.lay_anchor(anchor.as_ref()).await;
            database.promote_mute(timeline, &settings).await
        }
        (Ok(()), Some(from)) => {
            let what = if anew.is_some() { "lower settings" } else { "the anchor slot" };
            tracing::info!(%from, "restarting PostgreSQL to promote it with {what}");
            database.promote_anew(from, timeline, &settings, anchor.as_ref()).await
        }
        (Ok(()), None) => database.promote(timeline, settings).await,
    };
    match promoted {
        Ok(promoted) => {
            winner.promoted(promoted).await;
            Outcome::Promoted { term, promoted }
        }
        Err(e) => {
            // Otherwise the server might still finish its promotion later.
            database.server.stop(Mode::Immediate).await;
            Outcome::NotPromoted { term, why: e.to_string() }
        }
    }
}

/// Connects the socket for `pg_basebackup` and `pg_rewind` to the writer.
pub fn connect_copies(node: &Node, database: &Database, writer: (NodeId, Term)) {
    database.relays.copy.set_target(Some(writer_target(node, writer)));
}

/// The way to the writer's server, or to that of the cluster that leads.
pub(crate) fn writer_target(node: &Node, (writer, term): (NodeId, Term)) -> Arc<dyn Target> {
    let target = Copy { writer, term, links: node.parts.links.clone() };
    follow::copy_target(node).unwrap_or_else(|| Arc::new(target))
}

/// The data directory after a job.
pub fn data_of(node: &Node) -> Data {
    node.parts.database.as_ref().map_or(Data::Missing, |d| d.directory.data())
}
