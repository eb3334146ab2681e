//! Regions that all write.

pub(crate) mod metrics;
pub(crate) mod page;
pub(crate) mod routes;
mod schemas;

use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use quorate_agent::features;
use quorate_api::status::ClusterStatus;
use quorate_core::document::Document;
use quorate_core::finding::Finding;

use crate::context::{Api, Panel, Routes, Subsystem};
use crate::exposition::Out;
use crate::web::problem::Problem;

pub(super) struct Regions(pub Arc<features::regions::Regions>);

impl Subsystem for Regions {
    fn start(self: Arc<Self>) {
        quorate_tasks::spawn("regions", features::regions::run(Arc::clone(&self.0)));
    }

    fn routes() -> Routes {
        routes::routes()
    }

    /// None: the nodes' statuses have all facts.
    fn findings(&self) -> Vec<Finding> {
        Vec::new()
    }

    fn metrics(&self, status: &ClusterStatus, out: &mut Out<'_>) -> fmt::Result {
        metrics::encode(status, out)
    }

    fn panel<'a>(&'a self, _: &'a Api, status: &'a ClusterStatus) -> BoxFuture<'a, Option<Panel>> {
        Box::pin(async { status.region.as_ref().map(page::panel) })
    }

    fn check_document<'a>(
        &'a self,
        api: &'a Api,
        before: &'a Document,
        after: &'a Document,
    ) -> BoxFuture<'a, Result<Vec<String>, Problem>> {
        Box::pin(routes::check_tables(api, before, after))
    }
}
