//! Finds the clients of the transactions that hold up others. A finding names the client where it
//! can, because a pooled process soon works for another one.

use std::time::Duration;

use quorate_api::clients::{Client, ClientsQuery};
use quorate_watch::{Owner, Transaction};

use crate::context::Api;
use crate::subsystems::database::Watching;

/// Pause between two looks for such transactions.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// Pause after a search that has not found all, because each one asks all nodes.
const RETRY: Duration = Duration::from_secs(8);

/// Runs until the process ends.
pub(crate) async fn run(api: Api) {
    let Ok(watching) = api.subsystem::<Watching>() else { return };
    loop {
        quorate_tasks::tick(LOOK_EVERY).await;
        let unnamed = watching.without_owner();
        if unnamed.is_empty() {
            continue;
        }
        let report = Box::pin(super::report(&api, &ClientsQuery::default())).await;
        let owner = |transaction: &Transaction| {
            let process = (api.node.parts.me, transaction.pid);
            let runs =
                |it: &&Client| it.process.as_ref().is_some_and(|p| (p.node, p.pid) == process);
            let client = report.clients.iter().find(runs)?;
            Some((*transaction, Owner { id: client.id, address: client.address.clone() }))
        };
        let found: Vec<_> = unnamed.iter().filter_map(owner).collect();
        let has_all = found.len() == unnamed.len();
        watching.owners().extend(found);
        if !has_all {
            tokio::time::sleep(RETRY).await;
        }
    }
}
