//! Disconnects clients of a gateway whose node is cut off from its cluster, so that their drivers
//! connect to the next host of their list.
//!
//! Read-only clients stay as long as this node has a replica for them.

use std::sync::atomic::Ordering;

use quorate_wire::backend::Report;
use tokio::time::{sleep, timeout};

use crate::limits;
use crate::worker::drain;
use crate::worker::handle::{Handle, State};
use crate::worker::thread::Worker;
use crate::world::View;

/// The error for clients that need a writer. libpq tries its next host only after this SQLSTATE.
pub(crate) fn refusal(view: &View) -> Option<Report> {
    report(view, "57P03")
}

/// Whether no server can serve a client here.
pub(crate) fn rejects(view: &View, database: &str, reads_only: bool) -> bool {
    let has_replica = reads_only && !view.replicas.is_empty();
    view.cut_off.is_some() && !has_replica && database != limits::CONSOLE_DATABASE
}

/// Disconnects all clients that no server can serve here.
pub(crate) fn send_away(worker: &Worker) {
    let view = worker.view();
    if view.cut_off.is_none() {
        return;
    }
    let leaves = |client: &Handle| {
        let reads_only = client.by_port || client.account.spec().only_reads.is_some();
        !client.killed.get() && rejects(&view, &client.account.database, reads_only)
    };
    let clients = worker.clients.borrow();
    clients.values().filter(|client| leaves(client)).for_each(|client| client.cut());
}

/// Disconnects the idle clients of a gateway that stops. Returns when their errors are sent.
pub(crate) async fn dismiss_idle(worker: &Worker) {
    let is_idle = |client: &Handle| client.state.get() == State::Idle;
    worker.clients.borrow().values().filter(|c| is_idle(c)).for_each(|c| c.cut());
    let sent = async {
        while worker.clients.borrow().values().any(|client| client.killed.get()) {
            sleep(quorate_replication::limits::HOLD_POLL).await;
        }
    };
    let _ = timeout(limits::GOODBYE_WAIT, sent).await;
}

/// The error for a client that is disconnected: by an operator, unless the gateway stops, drains or is
/// cut off.
pub(crate) fn last_word(worker: &Worker, client: &Handle) -> Report {
    if worker.shared.upgrade().is_some_and(|shared| shared.stopping.load(Ordering::SeqCst)) {
        return Report::fatal("57P01", "this node's gateway is shutting down")
            .hint("Reconnect, to another node if there is one.");
    }
    if client.of_follower != worker.view().follows.is_some() {
        return super::follower::lead_changed(&worker.view());
    }
    let by_operator = "an operator terminated this connection";
    report(&worker.view(), "57P01")
        .or_else(|| drain::farewell(&worker.view(), client))
        .unwrap_or_else(|| Report::fatal("57P01", by_operator).hint("Reconnect."))
}

fn report(view: &View, code: &'static str) -> Option<Report> {
    let because = view.cut_off.as_deref()?;
    let report = Report::fatal(code, "this gateway is cut off from its cluster");
    let detail = format!("{because} The other nodes may have a writer.");
    let hint = "Connect to another node: name all nodes in the connection string.";
    Some(report.detail(detail).hint(hint))
}
