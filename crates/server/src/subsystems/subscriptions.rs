//! Users' subscriptions to other servers, whose rows must survive a failover.

use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use quorate_agent::features::subscriptions::Subscriptions;
use quorate_api::status::ClusterStatus;
use quorate_core::finding::Finding;

use crate::context::{Api, Panel, Routes, Subsystem};
use crate::exposition::Out;

impl Subsystem for Subscriptions {
    fn start(self: Arc<Self>) {
        quorate_tasks::spawn("subscriptions", async move { self.run().await });
    }

    /// None: subscriptions are managed with SQL.
    fn routes() -> Routes {
        Routes::default()
    }

    fn findings(&self) -> Vec<Finding> {
        Subscriptions::findings(self)
    }

    fn metrics(&self, _: &ClusterStatus, _: &mut Out<'_>) -> fmt::Result {
        Ok(())
    }

    fn panel<'a>(&'a self, _: &'a Api, _: &'a ClusterStatus) -> BoxFuture<'a, Option<Panel>> {
        Box::pin(async { None })
    }
}
