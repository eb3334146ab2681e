//! Lets subscriptions confirm to their publishers only what the cluster cannot lose.
//!
//! A publisher never sends a confirmed transaction again, and PostgreSQL confirms one as soon as its
//! commit has returned and is on the local disk. Four things keep that from being too early:
//!
//! - The writer raises each subscription's `synchronous_commit` to the cluster's floor.
//! - Workers do not learn of a killed postmaster, which would end their wait for standbys.
//! - A new writer confirms nothing until it serves, because only it may hold the end of its WAL.
//! - A writer that hands over lets no further commit return (`Aggregator::withhold`).

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate_core::finding::Finding;
use quorate_core::gateway::SynchronousCommit;
use quorate_postgres::{Status, Subscription};
use quorate_sql::{Error, Server};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::database::Database;
use crate::node::Node;
use crate::shared::limits::PROBE_GRACE;

mod judge;

pub(crate) use judge::obstacles_to_handover;

/// Pause between two looks of the writer. A new subscription confirms too early for about this long.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// Pause between two looks of a standby or of an idle writer, and after a failed change.
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// Longest time for the change of one subscription.
const RAISE_WAIT: Duration = Duration::from_secs(5);

/// - A commit that waited for standbys would take effect only once they have it, so not while they lag.
/// - Without the lock, a user's `ALTER SUBSCRIPTION` at the same moment would fail.
/// - `quorate.local` keeps the statement from being sent to other regions.
const BEGIN: &str = "
    BEGIN; SET LOCAL synchronous_commit = local; SET LOCAL lock_timeout = '500ms'; SET LOCAL quorate.local = on;
    LOCK pg_catalog.pg_subscription IN SHARE ROW EXCLUSIVE MODE";
const NAME: &str =
    "SELECT pg_catalog.quote_ident(subname) FROM pg_catalog.pg_subscription WHERE oid = $1::oid";

/// The subscriptions of a node's server.
pub struct Subscriptions {
    node: Arc<Node>,
    findings: Mutex<Vec<Finding>>,
}

/// What one look leaves for the next.
#[derive(Default)]
struct Memory {
    /// By the subscriptions' OIDs.
    failures: BTreeMap<u32, Failure>,
    /// The task that hides the postmaster's death. It ends with the server's last process.
    hiding: Option<JoinHandle<()>>,
}

/// The last failed attempt to raise a subscription.
struct Failure {
    at: Instant,
    why: String,
}

impl Subscriptions {
    /// Starts nothing.
    pub fn new(node: &Arc<Node>) -> Self {
        Self { node: Arc::clone(node), findings: Mutex::default() }
    }

    /// The subscriptions whose rows a failover can lose. Only the writer has any.
    pub fn findings(&self) -> Vec<Finding> {
        self.findings.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Runs until the process ends. A witness returns at once.
    pub async fn run(&self) {
        let Some(database) = &self.node.parts.database else { return };
        let (mut memory, mut looked) = (Memory::default(), None::<Instant>);
        loop {
            // A subscription neither begins nor applies a row without WAL, which ends the idle time.
            self.node.parts.health.idle.pause(LOOK_EVERY, RETRY_AFTER).await;
            if self.serves() {
                Box::pin(self.look_as_writer(database, &mut memory)).await;
                continue;
            }
            memory.failures.clear();
            self.report(Vec::new());
            use_writer_timers(database, false).await;
            if database.status().is_some() && looked.is_none_or(|at| at.elapsed() >= RETRY_AFTER) {
                list(database).await;
                looked = Some(Instant::now());
            }
        }
    }

    async fn look_as_writer(&self, database: &Arc<Database>, memory: &mut Memory) {
        if let Some(all) = list(database).await {
            let Memory { failures, hiding } = memory;
            let is_hidden = all.is_empty() || hide_death(database, hiding);
            let state = self.node.parts.consensus.state();
            let facts = judge::Cluster::of(&state);
            let mut all: Vec<_> = all.into_iter().filter(|it| facts.is_of_user(it)).collect();
            failures.retain(|oid, _| all.iter().any(|it| it.oid == *oid && facts.raises(it)));
            for one in all.iter_mut().filter(|it| facts.raises(it)) {
                if failures.get(&one.oid).is_some_and(|last| last.at.elapsed() < RETRY_AFTER) {
                    continue;
                }
                match raise(database, one, facts.floor).await {
                    Ok(()) => one.synchronous_commit = facts.floor,
                    Err(why) => drop(failures.insert(one.oid, Failure { at: Instant::now(), why })),
                }
            }
            let why = |one: &Subscription| failures.get(&one.oid).map(|last| last.why.as_str());
            let findings = all.iter().filter_map(|one| facts.finding(one, why(one)));
            self.report(findings.chain(facts.unguarded().filter(|_| !is_hidden)).collect());
        }
        // Also after a failure: a publisher keeps its WAL until it gets a confirmation.
        use_writer_timers(database, self.serves()).await;
    }

    fn serves(&self) -> bool {
        self.node.serves(&self.node.parts.consensus.state()).is_some()
    }

    fn report(&self, findings: Vec<Finding>) {
        *self.findings.lock().unwrap_or_else(PoisonError::into_inner) = findings;
    }
}

/// Writes the settings apart from the promotion, so that a failover does not wait for them.
async fn use_writer_timers(database: &Arc<Database>, serves: bool) {
    let is_due = || {
        let is_promoted = database.status().is_some_and(|server| !server.in_recovery);
        database.config.needs_writer_timers(is_promoted, serves)
    };
    if !is_due() {
        return;
    }
    let shared = Arc::clone(database);
    let _ = tokio::task::spawn_blocking(move || shared.config.use_writer_timers(serves)).await;
    if is_due() {
        sleep(RETRY_AFTER).await;
    }
}

/// `None`: the server does not answer, which other findings report.
async fn list(database: &Database) -> Option<Vec<Subscription>> {
    // Beside the probe of the same tick, this query would need a new connection.
    sleep(PROBE_GRACE).await;
    let all = database.admin.subscriptions().await.ok()?;
    database.config.set_has_subscriptions(!all.is_empty());
    Some(all)
}

/// Returns whether the present postmaster's death is hidden from its workers.
fn hide_death(database: &Database, hiding: &mut Option<JoinHandle<()>>) -> bool {
    if hiding.as_ref().is_some_and(|task| !task.is_finished()) {
        return true;
    }
    let mut status = database.server.status();
    let Status::Running { pid } = *status.borrow() else { return true };
    let Some(pipe) = database.server.lifeline().and_then(|line| line.hide_death()) else {
        return false;
    };
    *hiding = Some(quorate_tasks::spawn("subscriptions-pipe", async move {
        let _gone = status.wait_for(|now| *now != Status::Running { pid }).await.map(drop);
        drop(pipe);
    }));
    true
}

async fn raise(
    database: &Database,
    subscription: &Subscription,
    floor: SynchronousCommit,
) -> Result<(), String> {
    let (place, floor) = (database.admin.superuser_login(&subscription.database), floor.as_str());
    let alter = async {
        let db = Server::local("PostgreSQL", place).open().await?;
        db.batch(BEGIN).await?;
        let oid = subscription.oid.to_string();
        let Some(name) = db.value::<Option<String>>(NAME, &[&oid]).await? else { return Ok(()) };
        db.batch(&format!("ALTER SUBSCRIPTION {name} SET (synchronous_commit = {floor}); COMMIT"))
            .await?;
        tracing::info!(
            subscription = name,
            database = subscription.database,
            "set a subscription's synchronous_commit to {floor}, so that its rows survive a failover"
        );
        Ok::<_, Error>(())
    };
    match timeout(RAISE_WAIT, alter).await {
        Ok(done) => done.map_err(|error| error.to_string()),
        Err(_) => Err(format!("PostgreSQL does not answer within {} s", RAISE_WAIT.as_secs())),
    }
}
