//! Wakes a postmaster that has missed a request for a walreceiver.
//!
//! Before PostgreSQL 16, the postmaster can receive a signal right before it begins to wait, and
//! then does not act on it. This happens when one walreceiver ends while the next is requested, as
//! after a freeze. The next walreceiver starts only when something else wakes the postmaster, or
//! when the startup process asks again after ten seconds. If every copy is needed, commits wait for
//! that. Any connection wakes the postmaster.

use std::sync::Arc;

use quorate_core::node::Server as ServerFact;
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};

use crate::database::Database;
use crate::shared::limits::{KNOCK_EVERY, KNOCK_PAUSE_MAX};

/// The first version whose postmaster misses no request.
const FIXED_SINCE: u32 = 16;

/// Runs until the process ends.
pub(crate) async fn run(database: Arc<Database>) {
    let mut pause = KNOCK_EVERY;
    let mut tunnels = database.relays.feed.live();
    let mut facts = database.probes.facts();
    loop {
        // `database` holds both senders.
        let _ = facts.wait_for(|it| it.probe.as_ref().is_some_and(|it| it.in_recovery)).await;
        if *tunnels.borrow() > 0 {
            pause = KNOCK_EVERY;
            let _ = tunnels.wait_for(|open| *open == 0).await;
        }
        sleep(pause).await;
        if database.options.install.major() >= FIXED_SINCE
            || database.probes.fact() != ServerFact::Standby
            || !database.relays.feed.is_unused()
        {
            pause = KNOCK_EVERY;
            continue;
        }
        // A standby that replays WAL it already has may need no walreceiver for long.
        pause = (pause * 2).min(KNOCK_PAUSE_MAX);
        let knocked =
            timeout(KNOCK_PAUSE_MAX, UnixStream::connect(database.options.socket())).await;
        if !matches!(knocked, Ok(Ok(_))) {
            tracing::debug!("cannot connect to the postmaster");
        }
    }
}
