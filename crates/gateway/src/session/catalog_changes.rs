//! Decides after a transaction whether the gateway must read the catalog again.

use quorate_wire::sql::Verb;
use tokio::time::timeout;

use crate::client::Client;
use crate::client::message_group::first_text;
use crate::limits;
use crate::pool::server::{Gone, Server};
use crate::transaction::definitions::Changes;
use crate::transaction::{Cleanup, Residue};
use crate::worker::catalog_reads::learn_functions;
use crate::worker::thread::Worker;

/// After a transaction: records its changes, and reads the catalog if the cache is too old.
pub(crate) async fn follow(
    worker: &Worker,
    client: &mut Client,
    server: &mut Server,
    cleanup: &Cleanup,
) -> Result<(), Gone> {
    if cleanup.definitions >= Changes::Columns {
        client.account.definitions_changed();
    }
    if cleanup.definitions >= Changes::Code {
        client.recent.defined_code = true;
        // Other clients need not wait for the end of this client's series.
        client.account.code_defined.set(Some(worker.now()));
    }
    if cleanup.definitions == Changes::Everything {
        client.account.tables_read.set(None);
    }
    if client.recent.defined_code && Box::pin(more_follow(client)).await {
        return Ok(());
    }
    let has_residue = cleanup.residue != Residue::None;
    let (now, age) = match (std::mem::take(&mut client.recent.defined_code), has_residue) {
        (true, _) => (worker.now(), 0),
        // The unknown function may be known by now.
        (false, true) => (worker.now(), limits::FUNCTIONS_UNKNOWN_AGE_MS),
        (false, false) => (worker.coarse(), limits::FUNCTIONS_OLD_MS),
    };
    if client.account.lacks_functions(now, age) {
        Box::pin(learn_functions(worker, &client.account, server, (now, age))).await?;
    }
    Ok(())
}

/// Whether the client's next statement is DDL, too. Waits a moment for that statement.
async fn more_follow(client: &mut Client) -> bool {
    let next = async {
        loop {
            match first_text(client) {
                Some((_, script)) => return script.first == Verb::Ddl,
                None if client.end.stash.len() >= limits::QUERY_SEEN => return false,
                None if client.end.fill().await.unwrap_or(0) == 0 => return false,
                None => {}
            }
        }
    };
    timeout(limits::NEXT_DDL_WAIT, next).await.unwrap_or(false)
}
