//! A node's tasks in drills: it conducts its own drill, and serves the drills of other nodes.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use quorate_agent::Agent;
use quorate_agent::node::wall_millis;
use quorate_api::Empty;
use quorate_api::drills::{Plan, StageRequest, Staged};
use quorate_core::Answer;
use quorate_core::drill::{Measures, Outcome, Record};
use quorate_core::state::{Change, State};
use tokio::sync::watch;

use super::faults::Faults;
use super::restore::{self, RestoreRun};
use super::run::Run;
use super::{Column, Line, Progress, Report, WAIT_MAX, lasts};

/// How long to wait until this node's copy of the state shows a recorded drill.
const KNOWN_WAIT: Duration = Duration::from_secs(3);
/// How long to try to record a drill's begin or end.
const RECORD_WAIT: Duration = Duration::from_secs(30);
/// Pause between two attempts.
const RECORD_RETRY: Duration = Duration::from_millis(100);

/// Conducts drills on this node.
pub struct Conductor {
    agent: Arc<Agent>,
    faults: Arc<Faults>,
    current: Mutex<Current>,
}

#[derive(Default)]
struct Current {
    progress: Option<Progress>,
    abort: Option<watch::Sender<bool>>,
}

impl Conductor {
    /// A conductor without a drill.
    pub fn new(agent: Arc<Agent>, faults: Arc<Faults>) -> Arc<Self> {
        Arc::new(Self { agent, faults, current: Mutex::default() })
    }

    /// The failures that this node can cause to itself.
    pub fn faults(&self) -> &Arc<Faults> {
        &self.faults
    }

    fn current(&self) -> MutexGuard<'_, Current> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The drill that this node conducts, or conducted last.
    pub fn progress(&self) -> Option<Progress> {
        self.current().progress.clone()
    }

    /// Ends the drill under way after it has restored everything. If this node restarted during its
    /// drill, the drill is only recorded as aborted, because its failures end by themselves.
    /// Returns false if there is no drill.
    pub async fn abort(&self) -> bool {
        if self.current().abort.as_ref().is_some_and(|abort| abort.send(true).is_ok()) {
            return true;
        }
        let state = self.agent.node.parts.consensus.state();
        let me = self.agent.node.parts.me;
        let Some(orphan) = state.drill.clone().filter(|d| d.conductor == me) else { return false };
        let record = Record {
            id: orphan.id,
            drill: orphan.drill,
            at: wall_millis(),
            seconds: 0,
            conductor: me,
            writer: state.authority.writer.unwrap_or(me),
            term: state.authority.term,
            outcome: Outcome::Aborted,
            sentence: "aborted: Quorate restarted on the node that ran the drill".to_owned(),
            measures: Measures::default(),
            checks: Vec::new(),
        };
        let change = Change::EndDrill { record: Box::new(record) };
        matches!(self.agent.node.propose(change).await, Ok(Answer::Done))
    }

    /// Begins a drill and returns its number. `wait` is the longest time to restore everything.
    ///
    /// # Errors
    /// The reason why the cluster does not accept the drill.
    pub async fn begin(self: &Arc<Self>, plan: Plan, wait: Duration) -> Result<u64, String> {
        let longest = if plan.drill.archive().is_some() { restore::LONGEST } else { lasts(wait) };
        let until = wall_millis() + longest.as_millis() as u64;
        let me = self.agent.node.parts.me;
        let change = Change::BeginDrill { drill: plan.drill, conductor: me, until };
        let state = self.agent.node.parts.consensus.state();
        let earlier = state.drill.as_ref().map(|d| d.id).max(state.drills.back().map(|r| r.id));
        let proposed = self.agent.node.propose(change).await;
        if let Ok(Answer::Refused { because }) = proposed {
            return Err(because);
        }
        // A proposal without an answer may still be accepted a little later.
        let ours = |s: &Arc<State>| {
            s.drill.as_ref().is_some_and(|d| d.conductor == me && Some(d.id) > earlier)
        };
        let mut states = self.agent.node.parts.consensus.watch();
        let recorded = tokio::time::timeout(RECORD_WAIT, states.wait_for(ours)).await;
        let state = match (recorded, proposed) {
            (Ok(Ok(state)), _) => Arc::clone(&state),
            (_, Err(error)) => return Err(format!("{error}. {}", error.hint())),
            (_, Ok(_)) => return Err("Raft did not record the drill: try again".to_owned()),
        };
        let Some(running) = state.drill.clone() else {
            return Err("another drill began first: try again when it has ended".to_owned());
        };
        let (abort, aborted) = watch::channel(false);
        let progress = Progress { id: running.id, course: Vec::new(), report: None };
        *self.current() = Current { progress: Some(progress), abort: Some(abort) };
        let (term, events) = (state.authority.term, state.events.back().map_or(0, |e| e.seq));
        if plan.drill.archive().is_some() {
            let (conductor, agent) = (Arc::clone(self), Arc::clone(&self.agent));
            let run = RestoreRun { conductor, agent, id: running.id, term, events, plan, aborted };
            quorate_tasks::spawn("drill", run.whole_drill());
            return Ok(running.id);
        }
        let run = Run {
            conductor: Arc::clone(self),
            agent: Arc::clone(&self.agent),
            id: running.id,
            began: Instant::now(),
            at: wall_millis(),
            term,
            events,
            plan,
            wait,
            aborted,
            hurt: None,
            hurt_nodes: BTreeSet::new(),
            kept_bytes: None,
            reconnected: None,
            found_page: None,
            replaced: false,
        };
        quorate_tasks::spawn("drill", run.whole_drill());
        Ok(running.id)
    }
}

impl Conductor {
    /// Adds a line to the progress of the drill under way.
    pub(super) fn note(&self, line: Line) {
        if let Some(progress) = &mut self.current().progress {
            progress.course.push(line);
        }
    }

    /// Records the result of a drill, and keeps its report. `events` is the number of the last event
    /// before the drill.
    pub(super) async fn conclude(
        &self,
        (plan, events): (&Plan, u64),
        record: Record,
        hurt_ms: Option<u64>,
        rate: Vec<Column>,
    ) {
        self.record(&record).await;
        let state = self.agent.node.parts.consensus.state();
        let mut current = self.current();
        current.abort = None;
        let Some(progress) = &mut current.progress else { return };
        progress.report = Some(Box::new(Report {
            cluster: state.cluster_id.clone(),
            intent: plan.intent.clone(),
            steps: plan.steps.clone(),
            hurt_ms,
            course: progress.course.clone(),
            rate,
            events: state.events.iter().filter(|e| e.seq > events).cloned().collect(),
            record,
        }));
    }

    /// Without the record, the next drill must wait until this one's time is over.
    async fn record(&self, record: &Record) {
        let deadline = Instant::now() + RECORD_WAIT;
        let is_recorded =
            || self.agent.node.parts.consensus.state().drills.iter().any(|r| r.id == record.id);
        loop {
            let change = Change::EndDrill { record: Box::new(record.clone()) };
            match self.agent.node.propose(change).await {
                Ok(Answer::Done) => return,
                // An earlier attempt without an answer was accepted.
                Ok(Answer::Refused { .. }) if is_recorded() => return,
                Ok(Answer::Refused { because }) => {
                    return tracing::warn!(because, "cannot record the drill");
                }
                Err(error) if Instant::now() > deadline => {
                    return tracing::warn!(%error, "cannot record the drill");
                }
                Err(_) => tokio::time::sleep(RECORD_RETRY).await,
            }
        }
    }

    /// Whether this process conducts a drill now.
    pub(super) fn is_busy(&self) -> bool {
        self.current().abort.is_some()
    }

    /// Creates the role and schema of a drill's clients. This node must be the writer.
    ///
    /// # Errors
    /// The reason why this is impossible.
    pub async fn stage(&self, request: &StageRequest) -> Result<Staged, String> {
        let StageRequest { number, ref verifier, seconds } = *request;
        if !verifier.starts_with("SCRAM-SHA-256$") {
            return Err("verifier: use a SCRAM-SHA-256 verifier, not a password".to_owned());
        }
        let most = lasts(WAIT_MAX).as_secs();
        if seconds > most {
            return Err(format!("seconds: use at most {most}, the length of the longest drill"));
        }
        // This node may receive the recorded drill a little later than the conducting node.
        let mut state = self.agent.node.parts.consensus.watch();
        let known = state.wait_for(|s| s.drill.as_ref().is_some_and(|d| d.id == number));
        if tokio::time::timeout(KNOWN_WAIT, known).await.is_err() {
            return Err(format!("drill {number} is not running"));
        }
        let database = self.database()?;
        let staged = database.admin.stage_drill(number, verifier, seconds).await;
        Ok(Staged { role: staged.map_err(|e| words(&e))? })
    }

    /// Removes the role and schema of a drill's clients.
    ///
    /// # Errors
    /// The reason why this is impossible.
    pub async fn clear(&self) -> Result<Empty, String> {
        self.database()?.admin.clear_drill().await.map_err(|e| words(&e))?;
        Ok(Empty {})
    }

    fn database(&self) -> Result<&Arc<quorate_agent::Database>, String> {
        let database = self.agent.node.parts.database.as_ref();
        database.ok_or_else(|| "a witness has no data directory".to_owned())
    }
}

/// An error with its causes, such as PostgreSQL's message.
fn words(error: &quorate_postgres::Error) -> String {
    let mut words = error.to_string();
    let mut source = std::error::Error::source(error);
    while let Some(cause) = source {
        words += &format!(": {cause}");
        source = cause.source();
    }
    words
}
