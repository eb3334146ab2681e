//! A cluster that follows, or has a follower.

mod copies;
mod lead;
pub(crate) mod metrics;
pub(crate) mod page;
mod routes;
mod seize;
pub(crate) mod services;

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use quorate_agent::Agent;
use quorate_agent::features::follow::call::Call;
use quorate_api::status::ClusterStatus;
use quorate_core::finding::Finding;
use serde::Deserialize;

use crate::config::Config;
use crate::context::{Api, Panel, RemoteCall, Routes, Subsystem};
use crate::exposition::Out;

/// Time for which each planned change leaves the lead open, and the lag unknown.
const SETTLING: Duration = Duration::from_secs(3);

/// The node, and when it last had no finding.
pub(super) struct Follow(Arc<Agent>, Mutex<Instant>);

impl Follow {
    pub(super) fn new(agent: &Arc<Agent>, config: &Config) -> Self {
        agent.following.set_routes(config.file.follow_routes.clone());
        Self(Arc::clone(agent), Mutex::new(Instant::now()))
    }
}

impl Subsystem for Follow {
    fn start(self: Arc<Self>) {
        quorate_agent::features::follow::start(&self.0.following);
    }

    fn routes() -> Routes {
        routes::routes()
    }

    /// A witness reads no archive, so it may not know the lag.
    fn findings(&self) -> Vec<Finding> {
        let node = &self.0.node;
        let status = self.0.following.status(&node.parts.consensus.state());
        let mut all = status
            .filter(|_| node.parts.database.is_some())
            .map(|s| s.findings())
            .unwrap_or_default();
        let mut fine = self.1.lock().unwrap_or_else(PoisonError::into_inner);
        if all.is_empty() {
            *fine = Instant::now();
        } else if fine.elapsed() < SETTLING {
            all.retain(|finding| finding.id != "lead-open" && finding.id != "follower-late");
        }
        all
    }

    fn metrics(&self, status: &ClusterStatus, out: &mut Out<'_>) -> fmt::Result {
        metrics::encode(status, out)
    }

    fn panel<'a>(&'a self, _: &'a Api, status: &'a ClusterStatus) -> BoxFuture<'a, Option<Panel>> {
        Box::pin(async { status.follow.as_ref().map(page::panel) })
    }

    fn serve_call(&self, call: RemoteCall) -> BoxFuture<'_, Option<RemoteCall>> {
        Box::pin(async {
            let Ok(request) = Call::deserialize(&call.message) else { return Some(call) };
            Box::pin(quorate_agent::features::follow::serve(
                Arc::clone(&self.0.following),
                request,
                call.stream,
            ))
            .await;
            None
        })
    }
}
