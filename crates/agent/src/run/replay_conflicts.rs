//! Ends a standby's queries if they delay its replay while the cluster waits for a writer. The next
//! term's first commit may need this standby, which first has to replay the former term's WAL.

use std::sync::Arc;

use quorate_core::authority::Phase;
use quorate_core::status::Doing;

use crate::node::Node;

/// Runs until the process ends.
pub(super) async fn run(node: Arc<Node>) {
    let Some(database) = &node.parts.database else { return };
    let mut facts = database.probes.facts();
    while facts.changed().await.is_ok() {
        let waits = facts.borrow().probe.as_ref().is_some_and(|it| it.replay.is_in_conflict());
        if !waits || !is_needed(&node) {
            continue;
        }
        // Gateways then repeat the reads elsewhere. The node's loop opens this gate again.
        node.parts.reads.close();
        match database.admin.end_standby_queries().await {
            Ok(sessions) => tracing::info!(sessions, "ended the queries that delayed a failover"),
            Err(error) => tracing::warn!(%error, "cannot end the queries that delay a failover"),
        }
        node.wake.notify_one();
    }
}

fn is_needed(node: &Node) -> bool {
    let state = node.parts.consensus.state();
    let authority = &state.authority;
    let writer = authority.writer.and_then(|writer| node.parts.health.status_of(writer));
    let is_changing =
        authority.phase != Phase::Serving || writer.is_some_and(|it| it.doing == Doing::Opening);
    is_changing && state.lead.leads() && authority.cohort().contains(&node.parts.me)
}
