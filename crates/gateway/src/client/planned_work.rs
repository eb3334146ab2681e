//! What planned work asks of a session between two transactions: to leave a gateway that drains, or
//! to begin no further long transaction before a switchover.

use quorate_core::drain::LONG_TRANSACTION;

use crate::client::Client;
use crate::net::address::SOCKET;
use crate::worker::drain::is_concerned;
use crate::worker::handle::Handle;
use crate::worker::thread::{Micros, Worker};

/// How long an idle client stays after its last answer. Drivers take an error that arrives together
/// with that answer for a part of it, or for a notice.
const LINGER: Micros = 100_000;

/// A session's last transaction.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LastTransaction {
    pub(crate) ended: Micros,
    pub(crate) took: Micros,
}

impl LastTransaction {
    /// Whether an error would no longer be taken for a part of its answer.
    pub(crate) fn is_past(self, worker: &Worker) -> bool {
        worker.micros() >= self.ended + LINGER
    }

    /// Whether the client's next transaction waits for the switchover.
    ///
    /// It does if this one was long, because a few such clients would otherwise never leave a quiet
    /// moment. That wait ends after `hold_ms`. It also does while the writer serves only the sessions
    /// that its own server has opened, because other transactions need those in order to end.
    #[inline]
    pub(crate) fn yields(self, worker: &Worker, client: &Handle) -> bool {
        if !worker.seeks_quiet() {
            return false;
        }
        let view = worker.view();
        if view.nested_sessions.contains(&client.address.port()) {
            return false;
        }
        // A client on a Unix socket may be such a session, too.
        if view.serves_only_nested {
            return client.address != SOCKET;
        }
        u128::from(self.took) >= LONG_TRANSACTION.as_micros()
            && worker.micros() < self.ended + 1000 * view.wanted.hold_ms
    }
}

/// Whether a client that has no transaction on a server must leave now.
#[inline]
pub(crate) fn must_leave(worker: &Worker, client: &Client) -> bool {
    worker.is_draining()
        && is_concerned(&client.handle)
        && client.block.is_none()
        && client.input.skipping.is_none()
        && (!client.end.stash.is_empty() || client.recent.last.is_past(worker))
}

/// See [`LastTransaction::yields`].
#[inline]
pub(crate) fn yields(worker: &Worker, client: &Client) -> bool {
    client.recent.last.yields(worker, &client.handle)
}
