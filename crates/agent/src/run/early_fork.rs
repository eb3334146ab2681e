//! Asks the writer for the fork while the server starts, so that a diverged node does not replay in vain.
//!
//! The answer only saves time. Without it, the node learns the same when it asks for WAL (R4).

use quorate_core::node::{Data, intake};
use quorate_core::{Lsn, Term};
use quorate_postgres::{Error, Status, copy_dir};

use super::messages::Handles;
use crate::database::Database;
use crate::shared::limits::JOB_RETRY;

/// Returns only if the local WAL has left that of this term's writer.
pub(super) async fn find(handles: &Handles, database: &Database) -> (Term, Lsn) {
    #[cfg(feature = "sabotage")]
    if crate::shared::sabotage::is("lineage") {
        return std::future::pending().await;
    }
    // A stop before that could return before the start has taken effect.
    let _ = database.server.status().wait_for(|it| matches!(it, Status::Running { .. })).await;
    if database.directory.data() != Data::Ready {
        return std::future::pending().await;
    }
    let mut states = database.states();
    loop {
        states.mark_unchanged();
        match ask(handles, database).await {
            Ok(Some(found)) => return found,
            Ok(None) if states.changed().await.is_ok() => {}
            Ok(None) | Err(_) => tokio::time::sleep(JOB_RETRY).await,
        }
    }
}

async fn ask(handles: &Handles, database: &Database) -> Result<Option<(Term, Lsn)>, Error> {
    let (parts, own) = (&handles.node.parts, database.transfers.own_timeline().await?);
    let state = parts.consensus.state();
    let term = state.authority.term;
    let Some(writer) = intake::asks_for_fork(&state, parts.me, own) else { return Ok(None) };
    // The target stays, because a delayed standby needs the same one after its start.
    database.relays.copy.set_target(Some(handles.hooks.copy_target((writer, term))));
    let socket = copy_dir(&database.options);
    let mut states = database.states();
    tokio::select! {
        fork = database.transfers.fork(&socket) => Ok(fork?.map(|fork| (term, fork))),
        _ = async { states.wait_for(|now| now.authority.term != term).await.is_ok() } => Ok(None),
    }
}
