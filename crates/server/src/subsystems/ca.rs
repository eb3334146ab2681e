//! The node's certificate, and the rotation of the cluster's CA. `core/src/state/ca.rs` has its stages.

mod linked;
mod own;
mod rotation;

use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use quorate_agent::Agent;
use quorate_api::link::{NodeTrust, RotateCa, RotationRequest};
use quorate_api::status::ClusterStatus;
use quorate_core::finding::Finding;
use quorate_core::state::CaStage;
use serde::Deserialize;

use self::own::OwnTrust;
use crate::config::Config;
use crate::context::{Api, Panel, RemoteCall, Reply, Routes, Subsystem};
use crate::exposition::Out;

pub(super) struct Ca(Arc<OwnTrust>);

impl Ca {
    pub(super) fn new(agent: &Arc<Agent>, config: &Config) -> Self {
        Self(Arc::new(OwnTrust::new(agent, config)))
    }
}

async fn trust(api: Api, (): ()) -> Reply<NodeTrust> {
    Ok(api.subsystem::<Ca>()?.0.report())
}

async fn rotate(api: Api, ask: RotationRequest) -> Reply<RotateCa> {
    Box::pin(rotation::step(&api.subsystem::<Ca>()?.0, ask.step)).await
}

impl Subsystem for Ca {
    fn start(self: Arc<Self>) {
        quorate_tasks::spawn("certificate-renewal", Arc::clone(&self.0).run());
    }

    fn routes() -> Routes {
        Routes::default().on::<NodeTrust>(trust).on::<RotateCa>(rotate)
    }

    fn findings(&self) -> Vec<Finding> {
        let consensus = &self.0.agent.node.parts.consensus;
        let stage = consensus.state().ca_rotation.stage.filter(|_| consensus.is_leader());
        Vec::from_iter(stage.map(|stage| {
            let option = if stage == CaStage::Cancelling { " --cancel" } else { "" };
            Finding::new("cluster", "ca-rotation-open", "the rotation of the CA is not finished")
                .remedy(format!("Finish it with `quorate ca rotate{option}`"))
        }))
    }

    fn metrics(&self, _: &ClusterStatus, _: &mut Out<'_>) -> fmt::Result {
        Ok(())
    }

    fn panel<'a>(&'a self, _: &'a Api, _: &'a ClusterStatus) -> BoxFuture<'a, Option<Panel>> {
        Box::pin(async { None })
    }

    fn serve_call(&self, call: RemoteCall) -> BoxFuture<'_, Option<RemoteCall>> {
        Box::pin(async {
            let Ok(request) = linked::Call::deserialize(&call.message) else { return Some(call) };
            Box::pin(linked::serve(&self.0.agent, request, call.stream)).await;
            None
        })
    }
}
