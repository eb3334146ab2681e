//! Reports a gateway that does not answer, is paused or is full, and pools that lack server connections or one of the
//! operator's choices.

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_agent::Node;
use quorate_api::status::ClusterStatus;
use quorate_core::NodeId;
use quorate_core::compatibility::{CHOICES_FORMAT, LOST_WORK_FORMAT};
use quorate_core::finding::{Finding, Severity};
use quorate_core::gateway::Choice;
use quorate_gateway::{Meter, Shortage};

use crate::context::{Api, Panel, Routes, Subsystem};
use crate::exposition::Out;

const AREA: &str = "gateway";

/// Pools that a node reports. A full server concerns all pools, whose findings would displace others.
const POOLS_MAX: usize = 3;

/// Pause between two checks of the gateway's threads.
const THREADS_EVERY: Duration = Duration::from_secs(1);

pub(crate) struct Pools {
    node: Arc<Node>,
    meter: OnceLock<Meter>,
}

impl Pools {
    pub(super) fn new(node: &Arc<Node>) -> Self {
        Self { node: Arc::clone(node), meter: OnceLock::new() }
    }

    /// Begins to report on this gateway.
    pub(crate) fn watch(&self, meter: Meter) {
        let meter = self.meter.get_or_init(|| meter).clone();
        quorate_tasks::spawn("gateway-watch", async move {
            loop {
                quorate_tasks::tick(THREADS_EVERY).await;
                meter.check_threads();
            }
        });
    }
}

impl Subsystem for Pools {
    fn start(self: Arc<Self>) {}

    fn routes() -> Routes {
        Routes::default()
    }

    fn findings(&self) -> Vec<Finding> {
        let mut all = self.meter.get().map(Meter::shortages).unwrap_or_default();
        all.sort_by_key(|short| std::cmp::Reverse((short.pinned, short.waiting)));
        let short = all.iter().take(POOLS_MAX).map(|short| finding(self.node.parts.me, short));
        let is_silent = self.meter.get().is_some_and(Meter::has_silent_thread);
        let silent = is_silent.then(|| silent(self.node.parts.me));
        let meter = self.meter.get();
        let paused = meter.is_some_and(Meter::is_paused).then(|| paused(self.node.parts.me));
        let full = meter.is_some_and(Meter::is_full).then(|| full(self.node.parts.me));
        let unchosen = [lost_work_unchosen(&self.node), reuse_unchosen(&self.node)];
        let stopped = [silent, paused, full].into_iter().flatten();
        stopped.chain(short).chain(unchosen.into_iter().flatten()).collect()
    }

    fn metrics(&self, _: &ClusterStatus, _: &mut Out<'_>) -> fmt::Result {
        Ok(())
    }

    fn panel<'a>(&'a self, _: &'a Api, _: &'a ClusterStatus) -> BoxFuture<'a, Option<Panel>> {
        Box::pin(async { None })
    }
}

fn silent(gateway: NodeId) -> Finding {
    let sentence =
        format!("a thread of the gateway of {gateway} stands still, so its clients get no answers");
    Finding::new(AREA, "gateway-silent", sentence)
        .about(gateway)
        .severity(Severity::Critical)
        .remedy("Send clients to other nodes. Check the host's memory, and restart Quorate there")
}

fn paused(gateway: NodeId) -> Finding {
    let sentence = format!("PAUSE in the console of {gateway} holds that gateway's transactions");
    let remedy = format!("On {gateway}, run `quorate psql -d quorate -c RESUME`");
    Finding::new(AREA, "gateway-paused", sentence).about(gateway).remedy(remedy)
}

fn full(gateway: NodeId) -> Finding {
    let sentence = format!("the gateway of {gateway} has too many clients, and rejects new ones");
    let remedy = "Look for an application that leaks connections with `quorate clients`, or raise \
                  gateway.clients_max and the limit of open files";
    Finding::new(AREA, "gateway-full", sentence).about(gateway).remedy(remedy)
}

/// The writer's node reports this once all nodes are upgraded: until then, the choice is rejected.
fn lost_work_unchosen(node: &Node) -> Option<Finding> {
    let state = node.parts.consensus.state();
    node.serves(&state)?;
    let is_unchosen = state.document().gateway.pool.on_lost_work.is_none();
    let sentence = "a connection stays open when a failover loses its work, and some programs then \
                    go on without that work";
    let remedy = "Run `quorate config set gateway.pool.on_lost_work close`, or choose `error` to \
                  keep this behaviour";
    (is_unchosen && node.all_read(LOST_WORK_FORMAT)).then(|| {
        Finding::new(AREA, "lost-work-unchosen", sentence).severity(Severity::Info).remedy(remedy)
    })
}

/// The same for a `reuse_unnamed` that may only be the default of an earlier release.
fn reuse_unchosen(node: &Node) -> Option<Finding> {
    let state = node.parts.consensus.state();
    node.serves(&state)?;
    let is_unchosen = state.document().gateway.is_unchosen(Choice::ReuseUnnamed);
    let sentence = "the gateway reuses the plans of unnamed statements, which can be far slower, \
                    and can change the results of functions that are wrongly declared IMMUTABLE";
    let remedy = "Run `quorate config set gateway.pool.reuse_unnamed false`, or choose `true` to \
                  keep this behaviour";
    (is_unchosen && node.all_read(CHOICES_FORMAT)).then(|| {
        Finding::new(AREA, "reuse-unnamed-unchosen", sentence)
            .severity(Severity::Info)
            .remedy(remedy)
    })
}

fn finding(gateway: NodeId, short: &Shortage) -> Finding {
    let Shortage { database, user, node, waiting, pinned, .. } = short;
    let (cause, remedy) = match short.is_server_full {
        true => (
            format!("PostgreSQL on {node} has reached a connection limit"),
            "Find pinned clients with `quorate clients`, lower \
             gateway.pool.size, or raise max_connections or the CONNECTION LIMIT",
        ),
        false => (
            format!("clients wait long for the pool's connections to {node}"),
            "Find long transactions with `quorate clients`, or raise gateway.pool.size",
        ),
    };
    let sentence = format!(
        "the gateway of {gateway} lacks server connections for role {user} in database \
         {database}: {cause} ({waiting} waiting, {pinned} pinned)"
    );
    Finding::new(AREA, "connections-short", sentence)
        .about(format!("{gateway}/{database}/{user}/{node}"))
        .remedy(remedy)
}
