//! Waits for a writer that knows the outcome of a transaction whose COMMIT had no answer.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::nodes::lookups::Lookups;
use crate::world::{Fate, Transaction, World};

/// Pause between two checks of a transaction that is still running.
const FATE_POLL: Duration = Duration::from_millis(5);

/// Waits up to `hold_ms` for the outcome. A new writer that serves by then gets as long again,
/// because a slow failover may have left no time for the dial and for its flushes.
pub async fn find(world: &dyn World, lookups: &Lookups, transaction: Transaction) -> Fate {
    let hold = Duration::from_millis(world.view().wanted.hold_ms);
    let mut found = std::pin::pin!(async {
        // Otherwise this node will not learn the outcome. The client can ask another node.
        while world.view().cut_off.is_none() && world.view().follows.is_none() {
            if let Some(fate) = ask_writer(world, lookups, transaction).await {
                return fate;
            }
            sleep(FATE_POLL).await;
        }
        Fate::Unknown
    });
    match timeout(hold, &mut found).await {
        Ok(fate) => fate,
        Err(_) if world.view().writer.is_some_and(|writer| writer.term > transaction.term) => {
            timeout(hold, found).await.unwrap_or(Fate::Unknown)
        }
        Err(_) => Fate::Unknown,
    }
}

/// Asks the present writer until it is replaced, because a dead host ends no stream.
async fn ask_writer(
    world: &dyn World,
    lookups: &Lookups,
    transaction: Transaction,
) -> Option<Fate> {
    let mut changes = world.changes();
    let writer = world.view().writer.filter(|writer| writer.term >= transaction.term)?;
    if writer.here {
        return world.fate_here(transaction).await;
    }
    let replaced =
        async { while world.view().writer == Some(writer) && changes.changed().await.is_ok() {} };
    tokio::select! {
        biased;
        fate = lookups.fate(world, writer.node, transaction) => fate.ok().flatten(),
        () = replaced => None,
    }
}
