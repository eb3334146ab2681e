//! Background tasks. Each task repeats an idempotent run; the next run is the retry.

mod backfill;
mod disk;
mod handoff;
mod moves;
mod repair;
mod reports;
mod sweep;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub(crate) use disk::register;
use quorate_api::tables::Report;
use quorate_core::NodeId;
use quorate_core::tables::Range;
use quorate_tasks::supervised;
use tokio::task::JoinSet;

use crate::coordinator::Coordinator;
use crate::model::IndexId;

/// The state that the background tasks share.
pub(crate) struct Upkeep {
    pub(crate) node: Arc<Coordinator>,
    /// Client requests so far. Repairs slow down while this counter grows.
    pub(crate) requests: AtomicU64,
    facts: Mutex<Facts>,
}

#[derive(Default)]
struct Facts {
    /// The last report of each node that answers, this one included.
    reports: BTreeMap<NodeId, Report>,
    /// This node's address for applications, or the reason why the node cannot listen.
    port: Option<Result<String, String>>,
    /// The reason why the last attempt to open the store again failed.
    obstacle: Option<String>,
    /// The directories of damaged stores that an operator has not removed yet.
    damaged_stores: Vec<String>,
    /// For each range that this node joins, the bytes that the old copies hold.
    joining_bytes: BTreeMap<Range, u64>,
    to_repair: usize,
    repaired: u64,
    /// This node's progress with each index, in per cent.
    built: BTreeMap<IndexId, u8>,
    /// The slowest node's progress with each index that is not active yet.
    backfills: BTreeMap<IndexId, u8>,
}

impl Upkeep {
    pub(crate) fn new(node: Arc<Coordinator>) -> Arc<Self> {
        Arc::new(Self { node, requests: AtomicU64::new(0), facts: Mutex::default() })
    }

    /// Starts all tasks. Dropping the result ends the tasks.
    pub(crate) fn start(self: &Arc<Self>) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        tasks.spawn(supervised("tables-follow-consensus", Arc::clone(self).follow_consensus()));
        tasks.spawn(supervised("tables-renew-token", Arc::clone(self).renew_token()));
        tasks.spawn(supervised("tables-move-copies", Arc::clone(self).move_copies()));
        tasks.spawn(supervised("tables-deliver-hints", Arc::clone(self).deliver_hints()));
        tasks.spawn(supervised("tables-repair", Arc::clone(self).repair()));
        tasks.spawn(supervised("tables-sweep", Arc::clone(self).sweep()));
        tasks.spawn(supervised("tables-build-indexes", Arc::clone(self).build_indexes()));
        tasks.spawn(supervised("tables-activate-indexes", Arc::clone(self).activate_indexes()));
        tasks.spawn(supervised("tables-exchange-reports", Arc::clone(self).exchange_reports()));
        tasks.spawn(supervised("tables-round-trips", Arc::clone(&self.node).follow_round_trips()));
        tasks
    }

    async fn follow_consensus(self: Arc<Self>) {
        let mut state = self.node.cluster.watch();
        loop {
            self.adopt();
            if state.changed().await.is_err() {
                return;
            }
        }
    }

    /// Passes the newest replicated state to this node's copies.
    pub(crate) fn adopt(&self) {
        // No newer state can overtake this one while it is borrowed.
        let state = self.node.cluster.watch();
        let state = state.borrow();
        self.node.replica.adopt(Arc::clone(&state));
    }

    fn facts(&self) -> MutexGuard<'_, Facts> {
        self.facts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
