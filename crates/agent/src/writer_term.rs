//! This node's work as the writer of one term: the virtual standby, WAL tunnels, the marker,
//! switchovers.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate_core::authority::lease;
use quorate_core::limits::WRONG_TAIL_WAIT;
use quorate_core::node::OwnReign;
use quorate_core::status::SurrenderReason;
use quorate_core::{Lsn, Moment, NodeId, Rule, Term, TimelineId};
use quorate_link::clock;
use quorate_postgres::{Marker, Promoted, ROLE};
use quorate_replication::{Commits, Gate, Level, VirtualStandby};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use crate::database::Database;
use crate::follow::give;
use crate::limits::{
    CALM_LOOKS, CALM_POLL, CALM_WAIT, CHECKPOINT_WAIT, DISK_STUCK_AFTER, DRAIN_WAIT, MARKER_RETRY,
    QUIET_WAIT,
};
use crate::node::Node;
use crate::perform::Message;
use crate::wal_feed::Lineage;

/// The writer's state that WAL tunnels and sessions need during its term.
#[derive(Debug, Clone)]
pub struct Reigning {
    /// The term.
    pub term: Term,
    /// The timeline history that standbys must match.
    pub lineage: Lineage,
    /// Turns true when this node stops being the writer. Tunnels then end.
    pub closed: watch::Receiver<bool>,
    /// The commits of the term, for fresh reads.
    pub commits: Option<Arc<Commits>>,
}

/// This node's work as the writer of a term. Dropping it ends everything that it started.
pub struct Reign {
    /// Its progress, for decisions.
    pub own: OwnReign,
    /// The result of the promotion.
    pub promoted: Promoted,
    closed: watch::Sender<bool>,
    standby: JoinHandle<()>,
    early_reader: JoinHandle<()>,
    log_levels: JoinHandle<()>,
    marker: Option<JoinHandle<()>>,
    drain: Option<Drain>,
    /// Why this node gave up the planned switchover, until the plan is deleted from the replicated
    /// state.
    pub gave_up: Option<String>,
    /// In a handover to the cluster that follows: the end of all commits, while the gate is closed.
    pub handed_over: Option<Lsn>,
    leased_until: Moment,
}

/// The preparation of a switchover.
struct Drain {
    task: JoinHandle<()>,
    over: Over,
}

/// Whether the preparation is over. Locked while the preparation changes the gate: whoever ends it
/// then sees whether the gate must be opened again.
type Over = Arc<Mutex<bool>>;

impl Drop for Drain {
    fn drop(&mut self) {
        *self.over.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.task.abort();
    }
}

impl Drop for Reign {
    fn drop(&mut self) {
        self.closed.send_replace(true);
        self.standby.abort();
        self.early_reader.abort();
        self.log_levels.abort();
        if let Some(task) = self.marker.take() {
            task.abort();
        }
    }
}

impl Reign {
    /// Begins the term: from now on, commits are released by this rule, and standbys may attach.
    pub fn begin(
        node: &Arc<Node>,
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
        let commits = database.segment_bytes().map(|segment_bytes| {
            let lease = (Arc::clone(&parts.gate), clock::now as _);
            Commits::new(term, (promoted.fork_lsn, segment_bytes), aggregator, lease)
        });
        let standby = run_standby(standby, commits.clone(), Arc::clone(database));
        let (closed, watch) = watch::channel(false);
        let lineage = Lineage { term, timeline: promoted.tli, forks };
        node.reigning.send_replace(Some(Reigning { term, lineage, closed: watch, commits }));
        parts.health.ask(Some(term));
        parts.heartbeats.kick();
        let own = OwnReign::begun(term, rule);
        let early_reader = crate::overlap::read_early_wal(Arc::clone(node), term, promoted);
        let log_levels = crate::visible_commits::keep_warnings_in_log(Arc::clone(database));
        Some(Self {
            own,
            promoted,
            closed,
            standby: quorate_tasks::spawn("aggregator", standby),
            early_reader: quorate_tasks::spawn("early-wal", early_reader),
            log_levels: quorate_tasks::spawn("log-levels", log_levels),
            marker: None,
            drain: None,
            gave_up: None,
            handed_over: None,
            leased_until: clock::now() + lease::LENGTH_MAX,
        })
    }

    /// Checks the lease, the disk and the server.
    pub fn observe(&mut self, node: &Node) {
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
    }

    /// Writes a marker, and reports to the loop when a commit set of the present rule holds it.
    pub fn mark(&mut self, node: &Arc<Node>, rule: u64, messages: mpsc::Sender<Message>) {
        // The marker would never return, and the switchover waits for it.
        if node.parts.aggregator.is_withheld() {
            self.gave_up = Some("the commit rule has changed: try again".to_owned());
            self.resume(node);
        }
        if self.marker.as_ref().is_some_and(|m| !m.is_finished()) {
            return;
        }
        let (node, term, timeline) = (Arc::clone(node), self.own.term, self.promoted.tli);
        self.marker = Some(quorate_tasks::spawn("term-marker", async move {
            while !marker_held(&node, term, timeline).await {
                tokio::time::sleep(MARKER_RETRY).await;
            }
            let _ = messages.send(Message::Marked { term, rule }).await;
        }));
    }

    /// Holds clients and lets the target of a switchover catch up.
    pub fn drain(
        &mut self,
        node: &Arc<Node>,
        target: Option<NodeId>,
        messages: mpsc::Sender<Message>,
    ) {
        if self.drain.is_some() || self.gave_up.is_some() {
            return;
        }
        let (node, term) = (Arc::clone(node), self.own.term);
        let plan = node.parts.consensus.state().authority.switchover.clone();
        let timeline = self.promoted.tli;
        let over = Over::default();
        let ours = Arc::clone(&over);
        let task = quorate_tasks::spawn("switchover-drain", async move {
            let result = match plan.is_some_and(|plan| plan.to_follower) {
                true => drain_for_follower(&node, (term, timeline), &ours).await.map(Some),
                false => drain(&node, target, &ours).await.map(|()| None),
            };
            let _ = messages.send(Message::Drained { term, result }).await;
        });
        self.drain = Some(Drain { task, over });
    }

    /// Whether a switchover is being prepared, or is prepared.
    pub fn drains(&self) -> bool {
        self.drain.is_some()
    }

    /// Ends the preparation of a switchover that does not happen, and serves clients again.
    pub fn resume(&mut self, node: &Node) {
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
    let Some(commits) = commits else { return standby.run().await };
    let look = || async {
        let failed = |error: &_| tracing::debug!(%error, "cannot get a snapshot from the writer");
        database.admin.snapshot().await.inspect_err(failed).ok()
    };
    tokio::join!(standby.scanning(Arc::clone(&commits)).run(), commits.confirm(look));
}

/// A fault of this node's disk or server, if another node would most likely do better. Or a wrong
/// tail that only a new term makes harmless (R26).
fn reason_to_resign(node: &Node) -> Option<SurrenderReason> {
    let database = node.parts.database.as_ref()?;
    if node.parts.aggregator.obstacle().is_some_and(|(_, held)| held >= WRONG_TAIL_WAIT) {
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
    (database.silence().is_too_long() && has_sound_standby()).then_some(SurrenderReason::Hang)
}

/// Whether some standby's disk answers quickly: otherwise handing over would gain nothing.
fn healthy_standby(node: &Node) -> bool {
    let standbys = node.parts.aggregator.snapshot().links;
    let healthy = |n: &NodeId| {
        node.parts.health.status_of(*n).is_some_and(|s| {
            s.disk_ms.is_some_and(|ms| ms < crate::limits::DISK_HEALTHY.as_millis() as u64)
        })
    };
    standbys.keys().any(healthy)
}

/// Writes the marker in a synchronous transaction, and returns whether a commit set holds it (R10).
/// PostgreSQL's confirmation is not enough: the aggregator's count of copies must agree.
async fn marker_held(node: &Node, term: Term, timeline: TimelineId) -> bool {
    let Some(database) = &node.parts.database else { return false };
    #[cfg(feature = "sabotage")]
    if crate::sabotage::is("marker") {
        return true;
    }
    match database.admin.write_marker(term, timeline, node.parts.me).await {
        Ok(Marker::Held) => {}
        Ok(Marker::LocalOnly) => return false,
        Ok(Marker::Outdated) => {
            tracing::error!(%term, "the table quorate.term records a later term than this node's");
            return false;
        }
        Err(e) => {
            tracing::debug!(error = %e, "cannot write the term's first commit to quorate.term");
            return false;
        }
    }
    let Ok(end) = database.admin.current_flush_lsn().await else { return false };
    node.parts.aggregator.wait_for(end, Level::Flush).await
}

/// Prepares a switchover: makes a checkpoint, holds clients, and waits until the target has all
/// WAL. The checkpoint comes first, while clients still work: it shortens this node's recovery.
async fn drain(node: &Node, target: Option<NodeId>, over: &Over) -> Result<(), String> {
    let parts = &node.parts;
    let database = parts.database.as_ref().ok_or("no data directory")?;
    let standbys = parts.aggregator.snapshot().links;
    if let Some(target) = target
        && !standbys.contains_key(&target)
    {
        return Err(format!("{target} does not stream from the writer now"));
    }
    if standbys.is_empty() {
        return Err("no standby streams from the writer now".to_owned());
    }
    crate::warm::before_switchover(node, target).await;
    let limit = quorate_core::limits::SWITCHOVER_LAG;
    let end = database.admin.current_flush_lsn().await.map_err(|e| e.to_string())?;
    let unknown = "the next writer has not reported its WAL position: try again later";
    let behind = end.bytes_since(target_position(node, target).ok_or(unknown)?);
    if behind > limit {
        return Err(format!(
            "the next writer lacks {behind} bytes of WAL, and the limit is {limit} bytes: try \
             again later"
        ));
    }
    close_gate(node, over).await?;
    withhold_commits(node, over)?;
    let end = database.admin.current_flush_lsn().await.map_err(|e| e.to_string())?;
    let caught_up = async {
        while target_position(node, target) < Some(end) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    match tokio::time::timeout(DRAIN_WAIT, caught_up).await {
        Ok(()) => Ok(()),
        Err(_) => Err(format!("the next writer did not catch up in {} s", DRAIN_WAIT.as_secs())),
    }
}

/// Prepares a handover to the cluster that follows. Returns the end of all acknowledged commits.
async fn drain_for_follower(
    node: &Node,
    (term, timeline): (Term, TimelineId),
    over: &Over,
) -> Result<Lsn, String> {
    let state = node.parts.consensus.state();
    let follower = state.lead.partner().ok_or("no cluster follows this one")?;
    let obstacles = give::obstacles(node, follower).await;
    if !obstacles.is_empty() {
        return Err(obstacles.join("; "));
    }
    close_gate(node, over).await?;
    tracing::info!("holding clients until the follower has all WAL");
    let last_commit = async {
        if !marker_held(node, term, timeline).await {
            return Err("its last commit has too few copies".to_owned());
        }
        withhold_commits(node, over)
    };
    give::last_wal(node, follower, last_commit).await
}

/// Lets no later commit return. The gate stops only clients: a subscription would go on, and confirm
/// rows to its publisher that the next writer lacks.
fn withhold_commits(node: &Node, over: &Over) -> Result<(), String> {
    unless_over(over, || node.parts.aggregator.withhold(true))
}

/// Takes a step of the preparation that [`Reign::resume`] undoes.
fn unless_over(over: &Over, step: impl FnOnce()) -> Result<(), String> {
    let over = over.lock().unwrap_or_else(PoisonError::into_inner);
    if *over {
        return Err("this node aborted the switchover".to_owned());
    }
    step();
    Ok(())
}

/// Makes a checkpoint, lets running transactions end, and then closes the gate.
async fn close_gate(node: &Node, over: &Over) -> Result<(), String> {
    let parts = &node.parts;
    let database = parts.database.as_ref().ok_or("no data directory")?;
    match tokio::time::timeout(CHECKPOINT_WAIT, database.admin.checkpoint()).await {
        Ok(Ok(())) => {}
        Ok(Err(e)) => return Err(format!("the checkpoint before the switchover failed: {e}")),
        Err(_) => {
            let why = "the checkpoint before the switchover takes too long: try again";
            return Err(why.to_owned());
        }
    }
    let step = |change: fn(&Gate)| unless_over(over, || change(&parts.gate));
    // Running transactions may finish, while gateways hold new ones.
    step(|gate| gate.drain(true))?;
    node.wake.notify_one();
    if tokio::time::timeout(CALM_WAIT, calm(database)).await.is_err() {
        tracing::info!(
            "transactions are still running: the writer terminates their sessions for the \
             switchover"
        );
    }
    step(Gate::close)?;
    // Sessions end at once, but a running statement continues, and may commit. Gateways send no
    // more statements to their idle connections.
    let quiet = async {
        while database.admin.busy_backends().await.unwrap_or(0) > 0 {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    if tokio::time::timeout(QUIET_WAIT, quiet).await.is_err() {
        tracing::info!(
            "statements are still running: clients get no acknowledgement of their commits"
        );
    }
    Ok(())
}

/// Waits until several checks in a row find no running transaction: other nodes' gateways learn of
/// the switchover a moment later.
pub async fn calm(database: &Database) {
    let mut calm = 0;
    while calm < CALM_LOOKS {
        match database.admin.busy_backends().await {
            Ok(0) => calm += 1,
            Ok(_) | Err(_) => calm = 0,
        }
        tokio::time::sleep(CALM_POLL).await;
    }
}

/// Up to where the target has flushed WAL. Without a target, the best standby of the cohort counts.
fn target_position(node: &Node, target: Option<NodeId>) -> Option<Lsn> {
    let links = node.parts.aggregator.snapshot().links;
    let cohort = node.parts.consensus.state().authority.cohort();
    links
        .iter()
        .filter(|(n, _)| target.map_or_else(|| cohort.contains(n), |t| t == **n))
        .filter_map(|(_, word)| word.map(|w| w.at.flush))
        .max()
}
