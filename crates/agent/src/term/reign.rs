//! This node's work as the writer of one term: the virtual standby, WAL tunnels, the marker,
//! switchovers.

use std::sync::Arc;

use quorate_core::authority::lease;
use quorate_core::candidates::has_successor;
use quorate_core::limits::WRONG_TAIL_WAIT;
use quorate_core::node::OwnReign;
use quorate_core::status::SurrenderReason;
use quorate_core::{Lsn, Moment, NodeId, Rule, Term, TimelineId};
use quorate_link::clock;
use quorate_postgres::{Promoted, ROLE};
use quorate_replication::{Commits, VirtualStandby};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use crate::database::Database;
use crate::hooks::{Pacer, TermHooks};
use crate::node::{Lineage, Node, Reigning};

use crate::shared::limits::{DISK_STUCK_AFTER, MARKER_RETRY};
use crate::term::marker;
use crate::term::switchover::Preparation;
use crate::wal;

/// What the term's tasks report to the loop.
#[derive(Debug)]
pub(crate) enum TermNews {
    /// A commit set holds the marker that was written under this rule.
    Marked { term: Term, rule: u64 },
    /// An attempt to write the marker has failed.
    MarkerFailed { term: Term, why: String },
    /// The preparation of a switchover ended; that of a handover with the end of the WAL.
    Drained { term: Term, result: Result<Option<Lsn>, String> },
}

/// This node's work as the writer of a term. Dropping it ends everything that it started.
pub(crate) struct Reign {
    /// Its progress, for decisions.
    pub own: OwnReign,
    /// The result of the promotion.
    pub promoted: Promoted,
    closed: watch::Sender<bool>,
    standby: JoinHandle<()>,
    early_reader: JoinHandle<()>,
    log_levels: JoinHandle<()>,
    lineage: Lineage,
    own_row: JoinHandle<()>,
    marker: Option<JoinHandle<()>>,
    pub(crate) pacing: Arc<dyn Pacer>,
    hooks: Arc<dyn TermHooks>,
    controller: JoinHandle<()>,
    drain: Option<Drain>,
    /// Why this node gave up the planned switchover, until the plan is deleted from the replicated
    /// state.
    pub gave_up: Option<String>,
    /// In a handover to the cluster that follows: the end of all commits, while the gate is closed.
    pub handed_over: Option<Lsn>,
    leased_until: Moment,
    began: Moment,
}

/// The preparation of a switchover.
struct Drain {
    task: JoinHandle<()>,
    preparation: Arc<Preparation>,
}

impl Drop for Drain {
    fn drop(&mut self) {
        self.preparation.end();
        self.task.abort();
    }
}

impl Drop for Reign {
    fn drop(&mut self) {
        self.closed.send_replace(true);
        self.controller.abort();
        self.standby.abort();
        self.early_reader.abort();
        self.log_levels.abort();
        self.own_row.abort();
        if let Some(task) = self.marker.take() {
            task.abort();
        }
    }
}

impl Reign {
    /// Begins the term: from now on, commits are released by this rule, and standbys may attach.
    pub(crate) fn begin(
        node: &Arc<Node>,
        hooks: Arc<dyn TermHooks>,
        term: Term,
        rule: &Rule,
        promoted: Promoted,
        forks: Vec<(TimelineId, Lsn)>,
    ) -> Option<Self> {
        let parts = &node.parts;
        let database = parts.database.as_ref()?;
        if !parts.aggregator.begin(term, parts.me, rule.clone()) {
            return None;
        }
        let aggregator = Arc::clone(&parts.aggregator);
        let standby = VirtualStandby::new(database.options.socket(), ROLE, Arc::clone(&aggregator));
        let commits = database.wal.segment_bytes().map(|segment_bytes| {
            let lease = (Arc::clone(&parts.gate), clock::now as _);
            Commits::new(term, (promoted.fork_lsn, segment_bytes), aggregator, lease)
        });
        let standby = run_standby(standby, commits.clone(), Arc::clone(database));
        let (closed, watch) = watch::channel(false);
        let lineage = Lineage { term, timeline: promoted.tli, forks };
        let reigning = Reigning { term, lineage: lineage.clone(), closed: watch, commits };
        node.reigning.send_replace(Some(reigning));
        let own_row = marker::keep_recorded(Arc::clone(node), lineage.clone());
        parts.health.ask(Some(term));
        parts.heartbeats.kick();
        let (pacing, controller) = hooks.start_pacing(term);
        let own = OwnReign::begun(term, rule);
        let early_reader = crate::wal::overlap::read_early_wal(Arc::clone(node), term, promoted);
        let log_levels = crate::term::visible_commits::keep_warnings_in_log(Arc::clone(database));
        Some(Self {
            own,
            promoted,
            closed,
            standby: quorate_tasks::spawn("aggregator", standby),
            early_reader: quorate_tasks::spawn("early-wal", wal::thread::run(early_reader)),
            log_levels: quorate_tasks::spawn("log-levels", log_levels),
            lineage,
            own_row: quorate_tasks::spawn("own-row", own_row),
            marker: None,
            pacing,
            hooks,
            controller,
            drain: None,
            gave_up: None,
            handed_over: None,
            leased_until: clock::now() + lease::LENGTH_MAX,
            began: clock::now(),
        })
    }

    /// Checks the lease, the disk and the server.
    pub(crate) fn observe(&mut self, node: &Node) {
        let health = &node.parts.health;
        if let Some(until) = health.lease_until() {
            self.leased_until = self.leased_until.max(until);
        }
        // An overloaded host misses its lease, and answers nobody meanwhile. If the other nodes are
        // better off, they replace it because it is silent.
        if health.symptoms().processor_wait_ms.is_some()
            && !node.with_view(|cluster| cluster.has_sound_standby(cluster.me))
        {
            self.leased_until = self.leased_until.max(clock::now());
        }
        self.own.lease_lost =
            clock::now() > self.leased_until + quorate_core::limits::LEASELESS_STOP;
        self.own.stuck = reason_to_resign(node);
        self.own.stays_writer = node.draining.status().restarts && !node.with_view(has_successor);
        if !self.own.open {
            let since = clock::now().since(self.began);
            self.own.admission = node.with_view(|view| quorate_core::admission::admit(view, since));
        }
    }

    /// Writes a marker, and reports to the loop when a commit set of the present rule holds it.
    pub(crate) fn mark(
        &mut self,
        node: &Arc<Node>,
        rule: u64,
        messages: mpsc::Sender<impl From<TermNews> + Send + 'static>,
    ) {
        // The marker would never return, and the switchover waits for it.
        if node.parts.aggregator.is_withheld() {
            self.gave_up = Some("the commit rule has changed: try again".to_owned());
            self.resume(node);
        }
        if self.marker.as_ref().is_some_and(|m| !m.is_finished()) {
            return;
        }
        let (node, term) = (Arc::clone(node), self.own.term);
        let unopened = (!self.own.open).then(|| self.lineage.clone());
        self.marker = Some(quorate_tasks::spawn("term-marker", async move {
            let attempt = async || {
                if let Some(lineage) = &unopened {
                    marker::check_and_record(&node, lineage).await?;
                }
                marker::write(&node).await
            };
            while let Err(why) = attempt().await {
                let _ = messages.send(TermNews::MarkerFailed { term, why }.into()).await;
                tokio::time::sleep(MARKER_RETRY).await;
            }
            let _ = messages.send(TermNews::Marked { term, rule }.into()).await;
        }));
    }

    /// Holds clients and lets the target of a switchover catch up.
    pub(crate) fn drain(
        &mut self,
        node: &Arc<Node>,
        target: Option<NodeId>,
        messages: mpsc::Sender<impl From<TermNews> + Send + 'static>,
    ) {
        if self.drain.is_some() || self.gave_up.is_some() {
            return;
        }
        let (node, term) = (Arc::clone(node), self.own.term);
        let plan = node.parts.consensus.state().authority.switchover.clone();
        let preparation = Preparation::new(node, Arc::clone(&self.hooks), term);
        let (ours, pacing) = (Arc::clone(&preparation), Arc::clone(&self.pacing));
        let task = quorate_tasks::spawn("switchover-drain", async move {
            let result = match plan.is_some_and(|plan| plan.to_follower) {
                true => ours.for_follower().await.map(Some),
                false => ours.for_standby(target, &*pacing).await.map(|()| None),
            };
            let _ = messages.send(TermNews::Drained { term, result }.into()).await;
        });
        self.drain = Some(Drain { task, preparation });
    }

    /// Takes the report of one of the term's tasks. Ignores those of other terms.
    pub(crate) fn take(&mut self, node: &Node, news: TermNews) {
        match news {
            TermNews::Marked { term, rule } if term == self.own.term && rule == self.own.rule => {
                self.own.marked = Some(rule);
                self.own.marker_error = None;
            }
            TermNews::MarkerFailed { term, why } if term == self.own.term => {
                self.own.marker_error = Some(why);
            }
            TermNews::Drained { term, result: Ok(end) } if term == self.own.term => {
                // After an abort, clients may have committed more.
                (self.own.drained, self.handed_over) = (true, end.filter(|_| self.drains()));
            }
            TermNews::Drained { term, result: Err(why) } if term == self.own.term => {
                tracing::warn!(
                    %term,
                    why,
                    "this node aborted the switchover and is serving clients again"
                );
                self.gave_up = Some(why);
                self.resume(node);
            }
            TermNews::Marked { .. } | TermNews::MarkerFailed { .. } | TermNews::Drained { .. } => {}
        }
    }

    /// How far the preparation of a switchover is.
    pub(crate) fn progress(&self) -> Option<String> {
        self.drain.as_ref()?.preparation.progress()
    }

    /// Whether a switchover is being prepared, or is prepared.
    pub(crate) fn drains(&self) -> bool {
        self.drain.is_some()
    }

    /// Ends the preparation of a switchover that does not happen, and serves clients again.
    pub(crate) fn resume(&mut self, node: &Node) {
        self.drain = None;
        self.own.drained = false;
        self.handed_over = None;
        node.parts.aggregator.withhold(false);
        let gate = &node.parts.gate;
        gate.drain(false);
        // The preparation closed the gate, unless a later term did: then this node asks for no
        // lease.
        if self.own.open && gate.term().is_none() && node.parts.health.asks(self.own.term) {
            gate.open(self.own.term);
            node.parts.health.renew_gate();
        }
    }
}

/// Runs the virtual standby, and confirms the commits that it finds.
async fn run_standby(
    standby: VirtualStandby,
    commits: Option<Arc<Commits>>,
    database: Arc<Database>,
) {
    let Some(commits) = commits else { return wal::thread::run(standby.run()).await };
    let look = || async {
        let failed = |error: &_| tracing::debug!(%error, "cannot get a snapshot from the writer");
        database.admin.snapshot().await.inspect_err(failed).ok()
    };
    let standby = standby.scanning(Arc::clone(&commits));
    tokio::join!(wal::thread::run(standby.run()), commits.confirm(look));
}

/// A fault of this node's disk or server, if another node would most likely do better. Or a wrong
/// tail that only a new term makes harmless (R26).
fn reason_to_resign(node: &Node) -> Option<SurrenderReason> {
    let database = node.parts.database.as_ref()?;
    if node
        .parts
        .aggregator
        .obstacle()
        .is_some_and(|(_, held)| held >= node.slowness().stretch(WRONG_TAIL_WAIT))
    {
        return Some(SurrenderReason::WrongTail);
    }
    let symptoms = node.parts.health.symptoms();
    // On an overloaded host, the probe of the disk may be waiting for a processor.
    let is_stuck = database.disk_stuck_for() >= DISK_STUCK_AFTER
        && (symptoms.processor_wait_ms.is_none() || symptoms.slow_flush_ms.is_some());
    if (is_stuck || symptoms.disk_error.is_some()) && healthy_standby(node) {
        return Some(SurrenderReason::Disk);
    }
    let has_sound_standby = || node.with_view(|cluster| cluster.has_sound_standby(cluster.me));
    (database.probes.silence().is_too_long() && has_sound_standby())
        .then_some(SurrenderReason::Hang)
}

/// Whether some standby's disk answers quickly: otherwise handing over would gain nothing.
fn healthy_standby(node: &Node) -> bool {
    let standbys = node.parts.aggregator.snapshot().links;
    let healthy = |n: &NodeId| {
        node.parts.health.status_of(*n).is_some_and(|s| {
            s.disk_ms.is_some_and(|ms| ms < crate::shared::limits::DISK_HEALTHY.as_millis() as u64)
        })
    };
    standbys.keys().any(healthy)
}
