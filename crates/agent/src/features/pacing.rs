//! Runs the [controller](quorate_core::replay) on the writer. Its pace reaches the gateways with the
//! heartbeats.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::limits::{FEEDBACK_SILENCE, LAG_EVERY};
use quorate_core::replay::{Controller, Goal, ReplayReport, Sample, WalOrigins};
use quorate_core::state::{Change, State};
use quorate_core::status::Doing;
use quorate_core::{Because, NodeId, Term};
use quorate_link::clock;
use quorate_replication::Commits;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

use crate::features::lag::Lags;
use crate::hooks::Pacer;
use crate::node::Node;
use crate::shared::limits::{IDLE_DECIDE_EVERY, PACING_EVENT_EVERY};

/// Without a scan of the WAL, any session may be its origin.
const UNKNOWN_ORIGINS: WalOrigins = WalOrigins { all: 1 << 20, small: 1 << 20, bounded: 1 << 20 };

/// Pause between two looks at the processes' transaction IDs: half of the shortest transaction about
/// which gateways ask for its length alone.
const TRANSACTIONS_EVERY: Duration = Duration::from_millis(10);

/// The pacing of one term.
#[derive(Debug, Default)]
pub(crate) struct Pacing {
    /// The controller's last result. A switchover subscribes to it, which makes the controller work
    /// the backlogs off.
    report: watch::Sender<ReplayReport>,
}

impl Pacer for Pacing {
    fn report(&self) -> ReplayReport {
        self.report.borrow().clone()
    }

    fn clear_backlogs(&self) -> watch::Receiver<ReplayReport> {
        self.report.subscribe()
    }
}

impl Pacing {
    /// Starts the controller's task.
    pub(crate) fn start(
        node: &Arc<Node>,
        lags: &Arc<Lags>,
        term: Term,
    ) -> (Arc<dyn Pacer>, JoinHandle<()>) {
        let pacing = Arc::<Self>::default();
        let run = Arc::clone(&pacing).run(Arc::clone(node), Arc::clone(lags), term);
        (pacing, quorate_tasks::spawn("pacing", run))
    }

    /// Notes which process runs which transaction, for as long as writes are paced. The WAL names no
    /// processes, and a gateway never learns the ID of a simple query's own transaction.
    async fn sample(self: Arc<Self>, node: Arc<Node>, commits: Arc<Commits>) {
        let Some(database) = &node.parts.database else { return };
        while self.report.borrow().pace.is_on()
            && let Ok(running) = database.admin.transaction_ids().await
        {
            commits.note_running(&running);
            tokio::time::sleep(TRANSACTIONS_EVERY).await;
        }
    }

    async fn run(self: Arc<Self>, node: Arc<Node>, lags: Arc<Lags>, term: Term) {
        let commits = node.reigning.borrow().as_ref().and_then(|reign| reign.commits.clone());
        let (mut controller, mut looked) = (Controller::default(), clock::now());
        let mut noted = None;
        let mut sampler = JoinSet::new();
        loop {
            let (state, now) = (node.parts.consensus.state(), clock::now());
            let goal = Goal {
                budget: state.document().replay_budget(),
                is_switching_over: self.report.receiver_count() > 0,
                target: state.authority.switchover.as_ref().and_then(|plan| plan.target),
                awaits_return: awaits_return(&node, &state),
            };
            let written = commits.as_ref().and_then(|it| it.take_origins());
            let step = now.since(std::mem::replace(&mut looked, now));
            let written = (written.unwrap_or(UNKNOWN_ORIGINS), step);
            let report = controller.observe(&samples(&node, &lags, term), written, goal);
            let pace = report.pace;
            node.parts.aggregator.delay_commits(pace.commit_ms);
            if self.report.send_replace(report).pace != pace {
                node.wake.notify_one();
            }
            if pace.is_on() && noted.is_none_or(|at| now.since(at) >= PACING_EVENT_EVERY) {
                noted = Some(now);
                quorate_tasks::spawn("pacing-event", note(Arc::clone(&node)));
            }
            if let Some(commits) = commits.as_ref().filter(|_| pace.is_on()) {
                sampler.try_join_next();
                if sampler.is_empty() {
                    let work = Arc::clone(&self).sample(Arc::clone(&node), Arc::clone(commits));
                    sampler.spawn(quorate_tasks::supervised("pacing-sampler", work));
                }
            }
            node.parts.health.idle.pause(LAG_EVERY, IDLE_DECIDE_EVERY).await;
        }
    }
}

/// Whether a node that may become the writer is at work on a patch, or replays its own WAL.
fn awaits_return(node: &Node, state: &State) -> bool {
    let (document, health) = (state.document(), &node.parts.health);
    let is_heard = |name: &NodeId| health.silence_of(*name).is_some_and(|it| it < FEEDBACK_SILENCE);
    let counts = |name: &NodeId| document.node(*name).counts(document.timing);
    let others = state.nodes.keys().copied().filter(is_heard).filter(counts);
    others.filter_map(|name| health.status_of(name)).any(|status| {
        matches!(status.doing, Doing::Rewinding | Doing::Recovering) && status.progress.is_some()
    })
}

/// The standbys that stream, and may become the writer.
fn samples(node: &Node, lags: &Lags, term: Term) -> BTreeMap<NodeId, Sample> {
    let state = node.parts.consensus.state();
    let (document, cohort, lags) = (state.document(), state.authority.cohort(), lags.now(term));
    let links = node.parts.aggregator.snapshot().links.into_iter();
    let links = links.filter(|(name, _)| document.node(*name).counts(document.timing));
    let samples = links.filter_map(|(name, heard)| {
        let at = heard.filter(|heard| heard.silent < FEEDBACK_SILENCE)?.at;
        let replay = node.parts.health.status_of(name)?.server?.replay;
        let sample = Sample {
            applied: at.apply,
            backlog: lags.get(&name)?.bytes,
            is_working: !replay.is_idle(),
            is_in_conflict: replay.is_in_conflict(),
            is_paused: replay.is_paused(),
            is_outside_cohort: !cohort.contains(&name) && !state.leaving.contains(&name),
        };
        Some((name, sample))
    });
    samples.collect()
}

async fn note(node: Arc<Node>) {
    let text = "standbys replay more slowly than clients write: Quorate slows the sessions that \
                write most";
    tracing::info!("{text}");
    let because = Because::new("pacing", text);
    node.record(Change::Note { kind: "writes-paced".to_owned(), because }).await;
}
