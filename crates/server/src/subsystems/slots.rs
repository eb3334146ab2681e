//! Replication slots, and the disk that holds their WAL.

pub(crate) mod metrics;
pub(crate) mod page;
pub(crate) mod routes;

use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use quorate_agent::{Agent, features};
use quorate_api::slots::SlotsReport;
use quorate_api::status::ClusterStatus;
use quorate_core::finding::Finding;

use super::{REPORT_EVERY, REPORT_WAIT};
use crate::context::{Api, Panel, Routes, Subsystem};
use crate::exposition::Out;
use crate::latest::Latest;

pub(super) struct Slots {
    local: Arc<features::slots::Slots>,
    /// The last report about the writer's slots.
    report: Latest<SlotsReport>,
}

impl Slots {
    pub(super) fn new(agent: &Agent) -> Self {
        Self { local: Arc::clone(&agent.slots), report: Latest::default() }
    }
}

impl Subsystem for Slots {
    fn start(self: Arc<Self>) {
        quorate_tasks::spawn("slots", features::slots::run(Arc::clone(&self.local)));
    }

    fn routes() -> Routes {
        routes::routes()
    }

    fn findings(&self) -> Vec<Finding> {
        self.local.findings()
    }

    fn metrics(&self, _: &ClusterStatus, out: &mut Out<'_>) -> fmt::Result {
        metrics::encode(&self.local.report(), out)
    }

    fn panel<'a>(
        &'a self,
        api: &'a Api,
        status: &'a ClusterStatus,
    ) -> BoxFuture<'a, Option<Panel>> {
        Box::pin(async {
            let api = api.clone();
            let ask = async move { routes::of_writer(&api).await.ok() };
            let report = self.report.get(REPORT_EVERY, REPORT_WAIT, ask).await;
            Some(page::panel(status, report.as_ref()))
        })
    }
}
