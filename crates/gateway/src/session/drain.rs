//! What planned work asks of a session between two transactions: to leave a gateway that drains, or
//! to begin no further long transaction before a switchover.

use quorate_core::drain::{BusySession, LONG_TRANSACTION};
use quorate_wire::backend::Report;

use crate::limits;
use crate::listener::worker::Worker;
use crate::session::client::{Client, Handle, State};
use crate::session::transaction_times::Micros;
use crate::world::View;

/// How long an idle client stays after its last answer. Drivers take an error that arrives together
/// with that answer for a part of it, or for a notice.
const LINGER: Micros = 100_000;

/// A session's last transaction.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LastTransaction {
    pub(crate) ended: Micros,
    pub(crate) took: Micros,
}

/// The clients for which a drain still waits.
#[derive(Debug, Default)]
pub struct Remaining {
    /// Their number.
    pub clients: usize,
    /// Those with a running transaction.
    pub busy: Vec<BusySession>,
}

/// The error for a login. libpq tries its next host only after this SQLSTATE.
pub(crate) fn refusal(view: &View) -> Option<Report> {
    report(view, "57P03")
}

/// The error for a client that is closed between two transactions, or at the drain's limit.
pub(crate) fn farewell(view: &View, client: &Handle) -> Option<Report> {
    let detail = match client.killed.get() {
        true => "The session could not end between two transactions.",
        false => "No transaction was open, and no unanswered statement ran.",
    };
    Some(report(view, "57P01")?.detail(detail))
}

fn report(view: &View, code: &'static str) -> Option<Report> {
    Some(Report::fatal(code, view.draining?).hint("Connect to another node."))
}

/// Whether a client that has no transaction on a server must leave now.
#[inline]
pub(crate) fn must_leave(worker: &Worker, client: &Client) -> bool {
    worker.is_draining()
        && is_concerned(&client.handle)
        && client.deferred.is_none()
        && client.lost.is_none()
        && client.skipping.is_none()
        && (!client.end.stash.is_empty() || worker.micros() >= client.last.ended + LINGER)
}

/// The console stays, and so do the sessions of other groups of shards, which choose no gateway.
pub(crate) fn is_concerned(client: &Handle) -> bool {
    !client.of_group && &*client.account.database != limits::CONSOLE_DATABASE
}

/// Lets idle clients check whether they must leave. Replication has no end to wait for.
pub(crate) fn nudge(worker: &Worker) {
    for client in worker.clients.borrow().values().filter(|client| is_concerned(client)) {
        match client.state.get() {
            State::Replicating => client.cut(),
            State::Idle => client.task_waker.ring(),
            State::Waiting | State::Active => {}
        }
    }
}

/// This thread's clients for which a drain waits.
pub(crate) fn remaining(worker: &Worker) -> Remaining {
    let (mut remaining, now) = (Remaining::default(), worker.micros());
    for client in worker.clients.borrow().values().filter(|client| is_concerned(client)) {
        remaining.clients += 1;
        if matches!(client.state.get(), State::Waiting | State::Active) {
            let age = client.began.get().map_or(0, |began| now.saturating_sub(began));
            remaining.busy.push(BusySession {
                pid: client.id as i32,
                role: client.account.user.to_string(),
                database: client.account.database.to_string(),
                application: String::from_utf8_lossy(&client.application.borrow()).into_owned(),
                age: std::time::Duration::from_micros(age),
            });
        }
    }
    remaining
}

/// Whether a client's next transaction waits for the switchover, because its last one was long. A
/// few such clients would otherwise never leave a quiet moment. The wait ends after `hold_ms`.
#[inline]
pub(crate) fn yields(worker: &Worker, client: &Client) -> bool {
    u128::from(client.last.took) >= LONG_TRANSACTION.as_micros() && {
        let view = worker.view();
        view.seeks_quiet && worker.micros() < client.last.ended + 1000 * view.wanted.hold_ms
    }
}
