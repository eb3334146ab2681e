//! Routes that begin and end the drain of a node.

use quorate_api::cluster::{Drain, DrainRequest, OnNode, Undrain};
use quorate_core::state::Change;

use crate::context::{Api, Reply, Routes, propose};
use crate::web::problem::refused;

/// The routes.
pub(super) fn routes() -> Routes {
    Routes::default().on::<Drain>(drain).on::<Undrain>(undrain)
}

async fn drain(api: Api, DrainRequest { node }: DrainRequest) -> Reply<Drain> {
    let status = api.node.status();
    if status.writer == Some(node) && !status.candidates.iter().any(|it| it.eligible) {
        let reasons = status.candidates.iter().map(|it| format!("\n  {}: {}", it.node, it.because));
        return Err(refused(format!(
            "{node} is the writer, and no standby can take over. Try again when one can{}",
            reasons.collect::<String>()
        )));
    }
    propose(&api, Change::Drain { name: node, drained: true }).await?;
    Ok(OnNode { node })
}

async fn undrain(api: Api, DrainRequest { node }: DrainRequest) -> Reply<Undrain> {
    propose(&api, Change::Drain { name: node, drained: false }).await?;
    Ok(OnNode { node })
}
