//! Keeps the local server's [`Budget`] of connections up to date.

use std::sync::Arc;
use std::time::Duration;

use quorate_agent::Node;
use quorate_gateway::Budget;

/// Pause between two counts, while gateways use half of the budget.
const COUNT_EVERY: Duration = Duration::from_secs(1);

pub(super) fn start(node: &Arc<Node>) -> Arc<Budget> {
    let budget = Arc::default();
    quorate_tasks::spawn("connection-budget", run(Arc::clone(node), Arc::clone(&budget)));
    budget
}

async fn run(node: Arc<Node>, budget: Arc<Budget>) {
    let parts = &node.parts;
    let Some(database) = &parts.database else { return };
    let (mut gate, mut reads) = (parts.gate.changes(), parts.reads.changes());
    // The limits change only with a restart, after which one of the gates opens anew.
    let mut is_outdated = true;
    loop {
        let serves = parts.gate.term().or(parts.reads.term()).is_some();
        let taken = budget.taken();
        if serves
            && (is_outdated || budget.is_half_used())
            && let Ok([max, reserved, open]) = database.admin.connection_counts().await
        {
            budget.adjust(max, reserved, open.saturating_sub(taken.max(budget.taken())));
            is_outdated = false;
        }
        tokio::select! {
            _ = gate.changed() => is_outdated = true,
            _ = reads.changed() => is_outdated = true,
            () = quorate_tasks::tick(COUNT_EVERY) => {}
        }
    }
}
