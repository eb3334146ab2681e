//! The clients of a gateway that drains, and their errors.

use quorate_core::drain::BusySession;
use quorate_wire::backend::Report;

use crate::limits;
use crate::worker::handle::{Handle, State};
use crate::worker::thread::Worker;
use crate::world::View;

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
