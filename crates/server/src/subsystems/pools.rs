//! Reports the gateway's pools that lack server connections.

use std::fmt;
use std::sync::{Arc, OnceLock};

use futures_util::future::BoxFuture;
use quorate_agent::Node;
use quorate_api::status::ClusterStatus;
use quorate_core::NodeId;
use quorate_core::finding::Finding;
use quorate_gateway::{Meter, Shortage};

use crate::context::{Api, Panel, Routes, Subsystem};
use crate::exposition::Out;

const AREA: &str = "gateway";

/// Pools that a node reports. A full server concerns all pools, whose findings would displace others.
const POOLS_MAX: usize = 3;

pub(crate) struct Pools {
    me: NodeId,
    meter: OnceLock<Meter>,
}

impl Pools {
    pub(super) fn new(node: &Node) -> Self {
        Self { me: node.parts.me, meter: OnceLock::new() }
    }

    /// Begins to report on this gateway.
    pub(crate) fn watch(&self, meter: Meter) {
        self.meter.get_or_init(|| meter);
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
        all.iter().take(POOLS_MAX).map(|short| finding(self.me, short)).collect()
    }

    fn metrics(&self, _: &ClusterStatus, _: &mut Out<'_>) -> fmt::Result {
        Ok(())
    }

    fn panel<'a>(&'a self, _: &'a Api, _: &'a ClusterStatus) -> BoxFuture<'a, Option<Panel>> {
        Box::pin(async { None })
    }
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
