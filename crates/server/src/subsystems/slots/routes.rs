//! Routes for replication slots. Any node takes the request and forwards it to the node with the
//! slots.

use quorate_agent::features::slots;
use quorate_agent::node::wall_millis;
use quorate_api::cluster::NodeQuery;
use quorate_api::slots::{
    AcknowledgeSlot, DropSlot, SlotAcknowledged, SlotDropped, SlotLag, SlotLagHistory,
    SlotLagQuery, SlotRequest, Slots, SlotsReport,
};
use quorate_core::NodeId;

use crate::context::{Api, Reply, Routes, forward, no_writer, send, writer_name};
use crate::web::problem::{Problem, refused};

/// The routes.
pub(crate) fn routes() -> Routes {
    Routes::default()
        .on::<Slots>(list)
        .on::<DropSlot>(drop_slot)
        .on::<AcknowledgeSlot>(acknowledge)
        .on::<SlotLag>(lag)
}

/// The named node, by default the writer.
fn node_or_writer(api: &Api, node: Option<NodeId>) -> Result<NodeId, Problem> {
    node.or_else(|| writer_name(api).ok())
        .ok_or_else(|| no_writer(api, "there is no writer now: try again, or name a node (--node)"))
}

/// The writer's slots, as reported by the writer's node.
///
/// # Errors
/// When there is no writer, or its node does not answer.
pub(crate) async fn of_writer(api: &Api) -> Result<SlotsReport, Problem> {
    let node = node_or_writer(api, None)?;
    if node == api.node.parts.me {
        return Ok(api.agent.slots.report());
    }
    send::<Slots>(api, node, &NodeQuery { node: Some(node) }).await
}

async fn list(api: Api, ask: NodeQuery) -> Reply<Slots> {
    let node = node_or_writer(&api, ask.node)?;
    if node != api.node.parts.me {
        return send::<Slots>(&api, node, &NodeQuery { node: Some(node) }).await;
    }
    if api.node.parts.database.is_none() {
        return Err(refused(format!("{node} is a witness: it has no slots")));
    }
    Ok(api.agent.slots.report())
}

/// The lag history of an adopted slot's consumer. Each node has the history of its time as the
/// writer.
async fn lag(api: Api, ask: SlotLagQuery) -> Reply<SlotLag> {
    let node = node_or_writer(&api, ask.node)?;
    let SlotLagQuery { name, minutes, points, .. } = ask;
    let document = api.node.parts.consensus.state().document();
    if !document.slots.contains_key(&name) {
        return Err(refused(format!(
            "nobody has adopted slot {name}, so Quorate does not record its consumer's \
             replication lag"
        )));
    }
    if node != api.node.parts.me {
        let ask = SlotLagQuery { name, minutes, points, node: Some(node) };
        return send::<SlotLag>(&api, node, &ask).await;
    }
    let from = wall_millis().saturating_sub(minutes.saturating_mul(60_000));
    let points = api.agent.slots.history(&name, from, points);
    Ok(SlotLagHistory { node, name, points })
}

async fn drop_slot(api: Api, ask: SlotRequest) -> Reply<DropSlot> {
    let node = node_or_writer(&api, ask.node)?;
    let ask = SlotRequest { node: Some(node), ..ask };
    if let Some(reply) = forward::<DropSlot>(&api, ask.node, &ask).await {
        return reply;
    }
    let text = slots::drop_by_person(&api.node, &ask.name).await.map_err(refused)?;
    Ok(SlotDropped { node, text })
}

async fn acknowledge(api: Api, ask: SlotRequest) -> Reply<AcknowledgeSlot> {
    // Only the writer's node knows whether the old slot still exists.
    let node = node_or_writer(&api, ask.node)?;
    let ask = SlotRequest { node: Some(node), ..ask };
    if let Some(reply) = forward::<AcknowledgeSlot>(&api, ask.node, &ask).await {
        return reply;
    }
    slots::acknowledge(&api.node, &ask.name).await.map_err(refused)?;
    Ok(SlotAcknowledged { slot: ask.name })
}
