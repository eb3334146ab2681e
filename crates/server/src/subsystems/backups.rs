//! The archive of WAL, backups and restores.

pub(crate) mod metrics;
pub(crate) mod page;
pub(crate) mod routes;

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

pub(super) struct Backups(pub Arc<features::backup::Backups>);

impl Subsystem for Backups {
    fn start(self: Arc<Self>) {
        quorate_tasks::spawn("backups", features::backup::run(Arc::clone(&self.0)));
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
        Box::pin(async { status.led_by_other().is_none().then(|| page::panel(status)) })
    }

    fn check_document<'a>(
        &'a self,
        api: &'a Api,
        before: &'a Document,
        after: &'a Document,
    ) -> BoxFuture<'a, Result<Vec<String>, Problem>> {
        Box::pin(routes::check_archive(api, before, after))
    }
}
