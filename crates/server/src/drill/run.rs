//! Runs a drill: starts its clients, takes the planned steps, and restores everything, also after
//! an error.

mod bad_page;
mod region_cut;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use quorate_agent::Agent;
use quorate_api::Endpoint;
use quorate_api::drills::{
    BeginFault, ClearDrill, EndFault, Fault, FaultEnded, FaultRequest, Plan, StageDrill,
    StageRequest, Staged,
};
use quorate_api::status::{ClusterStatus, serving};
use quorate_core::drill::{self, Course, Drill, FoundPage, Measures, Reconnected, Record};
use quorate_core::state::Change;
use quorate_core::{Answer, NodeId, Term};
use quorate_scenario::{Condition, Expectation, ScenarioAction, Step, Who};
use tokio::sync::watch;

use super::canary::{self, Canary, Credentials};
use super::conductor::Conductor;
use super::plan::{connected_region, healthy_writer};
use super::watch::{Seen, Watch};
use super::{Column, Line, lasts};
use crate::random::random_hex;
use crate::web::client::ask_node;

/// Pause between two checks of a condition.
const LOOK: Duration = Duration::from_millis(100);
/// How long the clients work before the first step, and after everything is restored.
const CALM: Duration = Duration::from_secs(2);
/// Longest wait until every client has an acknowledged write.
const WARM_UP: Duration = Duration::from_secs(20);
/// Longest wait for a condition during a failure.
const STEP_WAIT: Duration = Duration::from_secs(45);
/// Longest wait for another node's answer to a request.
const ORDER_WAIT: Duration = Duration::from_secs(5);
/// Most attempts to switch back to the former writer, because Quorate may cancel a switchover.
const BACK_MAX: usize = 5;
/// Pause before another attempt.
const BACK_PAUSE: Duration = Duration::from_secs(2);

/// Random bytes in the clients' password.
const PASSWORD_BYTES: usize = 24;

/// Why a drill stops before its last step.
enum Stop {
    Aborted,
    Trouble(String),
}

/// A drill under way.
pub(super) struct Run {
    pub(super) conductor: Arc<Conductor>,
    pub(super) agent: Arc<Agent>,
    pub(super) id: u64,
    pub(super) began: Instant,
    pub(super) at: u64,
    pub(super) term: Term,
    pub(super) events: u64,
    pub(super) plan: Plan,
    pub(super) wait: Duration,
    pub(super) aborted: watch::Receiver<bool>,
    /// Start of the failure.
    pub(super) hurt: Option<Instant>,
    /// Nodes with a failure that has not been ended.
    pub(super) hurt_nodes: BTreeSet<NodeId>,
    pub(super) kept_bytes: Option<u64>,
    pub(super) reconnected: Option<Reconnected>,
    pub(super) found_page: Option<FoundPage>,
    /// Whether another node was the writer during the failure.
    pub(super) replaced: bool,
}

impl Run {
    pub(super) async fn whole_drill(mut self) {
        let (credentials, staged) = match self.stage().await {
            Ok(credentials) => (Some(credentials), Ok(())),
            Err(error) => (None, Err(format!("{error:#}"))),
        };
        self.began = Instant::now();
        let canary = credentials.as_ref().map(|c| Canary::start(c, self.began));
        let eyes = Watch::start(&self.agent.node, self.term, self.plan.writer);
        let mut trouble = staged.err();
        if let Some(canary) = &canary
            && let Err(stop) = self.take_steps(canary, &eyes).await
        {
            trouble = self.stopped(stop);
        }
        if trouble.is_some() {
            self.note("the drill stops here and undoes its changes", false);
        }
        let seen = eyes.seen();
        let back = self.put_back().await;
        let whole_ms = self.hurt.map(|at| at.elapsed().as_millis() as u64);
        tokio::time::sleep(CALM).await;
        if let Err(error) = back {
            let words = format!("{error:#}");
            self.note(&words, false);
            trouble.get_or_insert(words);
        }
        let opened = seen.opened.or(self.hurt).map(|at| self.ms(at));
        let (mut measures, rate, reasons) =
            self.count(canary, credentials.as_ref(), opened, &mut trouble).await;
        let since = |at: Option<Instant>| {
            at.zip(self.hurt)
                .map(|(at, hurt)| at.saturating_duration_since(hurt).as_millis() as u64)
        };
        measures.detection_ms = since(seen.elected);
        measures.decision_ms = since(seen.granted);
        measures.promotion_ms = since(seen.opened);
        measures.whole_ms = whole_ms.filter(|_| trouble.is_none());
        measures.lag_bytes = Some(seen.lag_bytes).filter(|b| *b > 0);
        measures.kept_bytes = self.kept_bytes;
        measures.region = self.reconnected;
        measures.page = self.found_page;
        if let Err(error) = self.clear().await {
            let words = format!("cannot remove the drill's schema: {error:#}");
            trouble.get_or_insert(words);
        }
        for reason in reasons {
            self.note(&format!("a client got this error: {reason}"), false);
        }
        self.end(measures, rate, seen, trouble).await;
    }

    fn stopped(&self, stop: Stop) -> Option<String> {
        let words = match stop {
            Stop::Aborted => "an operator aborted the drill".to_owned(),
            Stop::Trouble(words) => words,
        };
        self.note(&words, false);
        Some(words)
    }

    fn note(&self, text: &str, marked: bool) {
        tracing::info!(drill = %self.plan.drill, "{text}");
        let ms = self.began.elapsed().as_millis() as u64;
        self.conductor.note(Line { ms, text: text.to_owned(), marked });
    }

    /// Creates the clients' role and schema on the writer.
    async fn stage(&self) -> Result<Credentials> {
        let password = random_hex(PASSWORD_BYTES)?;
        let verifier = postgres_protocol::password::scram_sha_256(password.as_bytes());
        let seconds = lasts(self.wait).as_secs();
        let request = StageRequest { number: self.id, verifier, seconds };
        let here = self.conductor.stage(&request);
        let Staged { role } =
            self.request_or::<StageDrill>(self.plan.writer, &request, here).await?;
        let state = self.agent.node.parts.consensus.state();
        let gateways = state.nodes.values().map(|n| n.gateway.clone()).collect();
        Ok(Credentials { role, password, gateways })
    }

    async fn clear(&self) -> Result<()> {
        let writer = serving(&self.agent.status()).context("there is no writer")?;
        self.request_or::<ClearDrill>(writer, &(), self.conductor.clear()).await.map(drop)
    }

    async fn take_steps(&mut self, canary: &Canary, eyes: &Watch) -> Result<(), Stop> {
        let deadline = Instant::now() + WARM_UP;
        while canary.clients_writing() < canary.clients() {
            if Instant::now() > deadline {
                let reasons = canary.reasons().join("; ");
                let words = format!(
                    "{} of the drill's {} clients could not write through the gateways as database \
                     role {}_{}: {reasons}",
                    canary.clients() - canary.clients_writing(),
                    canary.clients(),
                    quorate_postgres::DRILL,
                    self.id
                );
                return Err(Stop::Trouble(words));
            }
            self.rest(LOOK).await?;
        }
        // Ignore early errors: replicas receive the new role a little later.
        canary.forget_errors();
        self.note("clients write and read through every gateway", false);
        self.rest(CALM).await?;
        if self.plan.drill == Drill::RegionCut {
            return Box::pin(self.cut_region()).await;
        }
        if self.plan.drill == Drill::BadPage {
            return Box::pin(self.damage_page()).await;
        }
        let steps: Vec<Step> = self
            .plan
            .steps
            .iter()
            .map(|words| words.parse().map_err(|e| Stop::Trouble(format!("{words}: {e}"))))
            .collect::<Result<_, _>>()?;
        for step in &steps {
            self.step(step, canary, eyes).await?;
        }
        Ok(())
    }

    async fn step(&mut self, step: &Step, canary: &Canary, eyes: &Watch) -> Result<(), Stop> {
        match step {
            Step::Do(action) => {
                let marked = self.hurt.is_none() || is_healing(action);
                self.note(&step.to_string(), marked);
                if is_healing(action) {
                    self.replaced |= eyes.seen().replaced;
                }
                if self.hurt.is_none() {
                    self.hurt = Some(Instant::now());
                }
                self.perform(action).await.map_err(|e| Stop::Trouble(format!("{step}: {e:#}")))
            }
            Step::Wait(time) => {
                self.note(&step.to_string(), false);
                self.rest(*time).await
            }
            Step::WaitUntil(condition) => {
                let limit = match condition {
                    // A node may have to copy the whole database.
                    Condition::Whole | Condition::Follows(_) => self.wait,
                    Condition::Writer(_) | Condition::AnyWriter => STEP_WAIT,
                };
                let deadline = Instant::now() + limit;
                loop {
                    match self.holds(condition, canary) {
                        Ok(()) => break,
                        Err(why) if Instant::now() > deadline => {
                            let words =
                                format!("{step}: timed out after {} s: {why}", limit.as_secs());
                            return Err(Stop::Trouble(words));
                        }
                        Err(_) => self.rest(LOOK).await?,
                    }
                }
                self.replaced |= eyes.seen().replaced;
                self.note(&format!("{condition}: reached"), true);
                Ok(())
            }
            Step::Expect(Expectation::Now(condition)) => {
                self.holds(condition, canary).map_err(|why| Stop::Trouble(format!("{step}: {why}")))
            }
            // Checked at the end, when everything is restored.
            Step::Expect(Expectation::NoLoss) => Ok(()),
            Step::Expect(Expectation::NoWriter) => {
                Err(Stop::Trouble(format!("drills cannot do this step: {step}")))
            }
        }
    }

    async fn rest(&mut self, time: Duration) -> Result<(), Stop> {
        let aborted = self.aborted.wait_for(|a| *a);
        match tokio::time::timeout(time, aborted).await {
            Ok(_) => Err(Stop::Aborted),
            Err(_) => Ok(()),
        }
    }

    fn holds(&self, condition: &Condition, canary: &Canary) -> Result<(), String> {
        let status = self.agent.status();
        match condition {
            Condition::AnyWriter => {
                let since = self.hurt.map_or(0, |hurt| self.ms(hurt));
                match canary.wrote_since(since) {
                    true => Ok(()),
                    false => Err(format!("no client could write: {}", status.because)),
                }
            }
            Condition::Writer(nodes) => match serving(&status) {
                Some(writer) if nodes.contains(&writer) => Ok(()),
                Some(writer) => Err(format!("the writer is {writer}")),
                None => Err(format!("there is no writer: {}", status.because)),
            },
            Condition::Follows(node) => {
                let word = serving(&status)
                    .and_then(|w| status.nodes.get(&w)?.status.as_ref()?.writer.as_ref());
                match word.is_some_and(|w| w.standbys.contains_key(node)) {
                    true => Ok(()),
                    false => Err(format!("{node} does not stream from the writer")),
                }
            }
            Condition::Whole => self.is_whole(&status),
        }
    }

    /// Fails unless the cluster is healthy, and every copy counts that counted before the drill.
    fn is_whole(&self, status: &ClusterStatus) -> Result<(), String> {
        healthy_writer(status, &self.agent.node.parts.consensus.state().document())?;
        if self.plan.drill == Drill::RegionCut {
            connected_region(status)?;
        }
        let cohort = status.authority.cohort();
        match self.plan.cohort.iter().find(|n| !cohort.contains(n)) {
            None => Ok(()),
            Some(node) => Err(format!("{node} does not count toward the commit quorum yet")),
        }
    }

    /// Milliseconds since the clients started.
    fn ms(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.began).as_millis() as u64
    }

    async fn perform(&mut self, action: &ScenarioAction) -> Result<()> {
        let (who, fault) = match action {
            ScenarioAction::KillPostgres(who) => (*who, Fault::KillPostgres),
            ScenarioAction::Lose(who) => (*who, Fault::Lose),
            ScenarioAction::Mute(who) => (*who, Fault::Mute),
            ScenarioAction::PauseReplay(who) => (*who, Fault::PauseReplay),
            ScenarioAction::OpenSlot(who) => (*who, Fault::OpenSlot),
            ScenarioAction::Partition(_) => (Who::Node(self.plan.victim), Fault::Isolate),
            ScenarioAction::Switchover(to) => return self.switch_over(*to).await,
            ScenarioAction::Heal
            | ScenarioAction::Start(_)
            | ScenarioAction::ResumeReplay(_)
            | ScenarioAction::DropSlot(_) => {
                return self.heal().await;
            }
            other => bail!("drills cannot do this step: {other}"),
        };
        let Who::Node(node) = who else { bail!("the step must name its node: {action}") };
        self.hurt_nodes.insert(node);
        self.request::<BeginFault>(node, &FaultRequest { fault }).await.map(drop)
    }

    async fn switch_over(&self, to: Option<NodeId>) -> Result<()> {
        let term = self.agent.node.parts.consensus.state().authority.term;
        match self.agent.node.propose(Change::PlanSwitchover { term, target: to }).await? {
            Answer::Done => Ok(()),
            Answer::Refused { because } => bail!(because),
        }
    }

    async fn heal(&mut self) -> Result<()> {
        for node in self.hurt_nodes.clone() {
            let here =
                async { Ok(FaultEnded { kept_bytes: self.conductor.faults().heal().await }) };
            let answer = self.request_or::<EndFault>(node, &(), here).await?;
            self.kept_bytes = self.kept_bytes.max(answer.kept_bytes);
            self.hurt_nodes.remove(&node);
        }
        Ok(())
    }

    /// Ends every failure, waits until the cluster is healthy, and switches back to the former
    /// writer.
    async fn put_back(&mut self) -> Result<()> {
        let deadline = Instant::now() + self.wait;
        let late = |why: &str| {
            anyhow::anyhow!(
                "the drill could not undo all its changes: {why}. See `quorate status`."
            )
        };
        // An unreachable node ends its failure by itself.
        while let Err(error) = self.heal().await {
            if Instant::now() > deadline {
                return Err(late(&format!("{error:#}")));
            }
            tokio::time::sleep(LOOK).await;
        }
        self.wait_whole(deadline).await.map_err(|why| late(&why))?;
        for attempt in 0..BACK_MAX {
            let writer = serving(&self.agent.status());
            if writer == Some(self.plan.writer) {
                break;
            }
            if attempt == 0 {
                self.note(&format!("switchover to {}", self.plan.writer), true);
            } else {
                tokio::time::sleep(BACK_PAUSE).await;
            }
            if let Err(error) = self.switch_over(Some(self.plan.writer)).await {
                tracing::debug!(%error, "the drill could not switch back to the former writer");
                continue;
            }
            self.wait_moved(deadline).await;
            self.wait_whole(deadline).await.map_err(|why| late(&why))?;
        }
        match serving(&self.agent.status()) {
            Some(writer) if writer == self.plan.writer => {}
            Some(other) => {
                let words = format!(
                    "the writer is {other}, because the switchover back to {} failed",
                    self.plan.writer
                );
                return Err(late(&words));
            }
            None => return Err(late("there is no writer")),
        }
        self.note("the drill has undone all its changes", false);
        Ok(())
    }

    /// Waits until a switchover has ended or was cancelled.
    async fn wait_moved(&self, deadline: Instant) {
        let mut state = self.agent.node.parts.consensus.watch();
        let settled = state.wait_for(|s| s.authority.switchover.is_none());
        let _ = tokio::time::timeout_at(deadline.into(), settled).await;
    }

    async fn wait_whole(&self, deadline: Instant) -> Result<(), String> {
        loop {
            let Err(why) = self.is_whole(&self.agent.status()) else { return Ok(()) };
            if Instant::now() > deadline {
                return Err(why);
            }
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Stops the clients and compares their answers with the table.
    async fn count(
        &self,
        canary: Option<Canary>,
        credentials: Option<&Credentials>,
        opened_ms: Option<u64>,
        trouble: &mut Option<String>,
    ) -> (Measures, Vec<Column>, Vec<String>) {
        let (Some(canary), Some(credentials)) = (canary, credentials) else {
            return (Measures::default(), Vec::new(), Vec::new());
        };
        let history = canary.stop().await;
        if self.agent.node.parts.consensus.state().authority.term > self.term {
            let (carried, failed) = history.carried_and_failed();
            let text =
                format!("requests carried over to the next writer: {carried}; failed: {failed}");
            self.note(&text, false);
        }
        let rows = match canary::rows(credentials).await {
            Ok(rows) => rows,
            Err(error) => {
                let words = format!("cannot read the drill's table: {error:#}");
                trouble.get_or_insert(words);
                // Without the table, no write can be called lost.
                return (Measures::default(), history.rate(), history.reasons);
            }
        };
        let hurt = self.hurt.map(|at| self.ms(at));
        (history.measures(&rows, hurt, opened_ms), history.rate(), history.reasons)
    }

    async fn end(self, measures: Measures, rate: Vec<Column>, seen: Seen, trouble: Option<String>) {
        let course = Course {
            aborted: *self.aborted.borrow(),
            trouble,
            replaced: self.replaced,
            led_anew: seen.led_anew,
        };
        let targets = self.agent.node.parts.consensus.state().document().targets.clone();
        let checks = drill::judge(self.plan.drill, &measures, &course, &targets);
        let outcome = drill::outcome(&course, &checks);
        let record = Record {
            id: self.id,
            drill: self.plan.drill,
            at: self.at,
            seconds: self.began.elapsed().as_secs(),
            conductor: self.agent.node.parts.me,
            writer: self.plan.writer,
            term: self.term,
            outcome,
            sentence: drill::sentence(outcome, &measures, &checks),
            measures,
            checks,
        };
        let hurt_ms = self.hurt.map(|at| self.ms(at));
        self.conductor.conclude((&self.plan, self.events), record, hurt_ms, rate).await;
    }

    /// Sends a request of the drill to a node, or does `here` if that is this node.
    async fn request_or<E: Endpoint>(
        &self,
        node: NodeId,
        request: &E::Request,
        here: impl Future<Output = Result<E::Response, String>>,
    ) -> Result<E::Response> {
        match node == self.agent.node.parts.me {
            true => here.await.map_err(anyhow::Error::msg),
            false => self.request::<E>(node, request).await,
        }
    }

    /// Sends a request of the drill to another node.
    async fn request<E: Endpoint>(
        &self,
        node: NodeId,
        request: &E::Request,
    ) -> Result<E::Response> {
        if node == self.agent.node.parts.me {
            bail!(
                "a drill cannot inject a failure into the node that runs the drill ({})",
                E::PATH
            );
        }
        let answer =
            tokio::time::timeout(ORDER_WAIT, ask_node::<E>(&self.agent.node, node, request))
                .await
                .with_context(|| format!("{node} does not answer"))?
                .with_context(|| format!("cannot reach {node}"))?;
        answer.map_err(|problem| anyhow::anyhow!("{node}: {}", problem.sentence()))
    }
}

fn is_healing(action: &ScenarioAction) -> bool {
    matches!(
        action,
        ScenarioAction::Heal
            | ScenarioAction::Start(_)
            | ScenarioAction::ResumeReplay(_)
            | ScenarioAction::DropSlot(_)
    )
}
