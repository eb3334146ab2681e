//! Server connections whose request or transaction no client wants any more.

use std::rc::Rc;

use quorate_wire::backend::Status;
use quorate_wire::frame::put;

use crate::client::Client;
use crate::limits;
use crate::pool::account::Account;
use crate::pool::sequence_values::{Drawn, Kept};
use crate::pool::server::{Gone, Server};
use crate::protocol::exchange::{Kind, Undo};
use crate::worker::thread::Worker;
use crate::worker::{cancel, catalog_reads};

/// Lets a server finish a request whose answer nobody wants, and puts it back. If that left state
/// in the session, the state is cleared before the request runs elsewhere.
pub(super) async fn finish(worker: &Worker, client: &Client, mut server: Box<Server>) {
    let account = Rc::clone(&client.account);
    let leaves = leaves_state(client);
    if server.exchange.lacks_sync() {
        // After an error, the server would wait for a Sync that nobody sends any more.
        server.exchange.sent(Kind::Sync, true, Undo::Nothing);
        put(&mut server.end.out, b'S', |_| {});
    }
    (server.drawn, server.kept) = (Drawn::Several, Kept::Anybody);
    let clean = async {
        server.settle().await?;
        if leaves { clear(&mut server).await } else { Ok(true) }
    };
    if matches!(tokio::time::timeout(limits::FINISH_WAIT, clean).await, Ok(Ok(true))) {
        put_back(worker, &account, server);
    }
    client.unpin();
}

/// Whether an abandoned block may have left state in its server's session.
fn leaves_state(client: &Client) -> bool {
    let transaction = &client.transaction;
    client.is_pinned() || transaction.changes_settings() || transaction.may_leave_state()
}

/// Returns the connection to its pool, unless it may have run code that the catalog lacks.
pub(super) fn put_back(worker: &Worker, account: &Account, mut server: Box<Server>) {
    if catalog_reads::has_judged(worker, account, &server) {
        server.texts.clear();
        account.put(server);
    }
}

/// Clears all state of a server's session; returns whether that succeeded.
async fn clear(server: &mut Server) -> Result<bool, Gone> {
    let cleared = server.ask(b"DISCARD ALL").await?.failed().is_none();
    server.forget_statements();
    server.after_reset();
    server.drawn = Drawn::Nobody;
    // Notifications and the like were for the former client.
    server.end.stash.clear();
    Ok(cleared)
}

/// After a client has left: rolls its open transaction back. A running write outside of a block
/// continues to its end.
pub(super) async fn leave(worker: &Rc<Worker>, client: &mut Client, mut server: Box<Server>) {
    if !server.exchange.is_quiet() || !client.input.partial.is_complete() {
        if !server.end.out.is_empty() {
            // Statements that the client sent before it disconnected still run. Read their answers,
            // or the server would block.
            let _ = tokio::time::timeout(limits::FINISH_WAIT, server.settle()).await;
        }
        let exchange = &server.exchange;
        let waits = !client.input.partial.is_complete()
            || exchange.wants_copy_data()
            || exchange.lacks_sync();
        if !waits && !exchange.is_quiet() {
            let is_open =
                exchange.status != Status::Idle && client.transaction.progress().ending().is_none();
            if is_open || !client.transaction.may_write() {
                cancel::statement(worker, &server.linked);
            }
            // Until the answer comes, the connection counts against the pool's size.
            tokio::task::spawn_local(async move { server.step().await });
        }
        return;
    }
    let account = Rc::clone(&client.account);
    (server.drawn, server.kept) = (Drawn::Several, Kept::Anybody);
    let clean = async {
        if server.exchange.status != Status::Idle {
            server.ask(b"ROLLBACK").await?;
        }
        if leaves_state(client) {
            return clear(&mut server).await;
        }
        Ok::<_, Gone>(true)
    };
    if matches!(tokio::time::timeout(limits::FINISH_WAIT, clean).await, Ok(Ok(true))) {
        put_back(worker, &account, server);
    }
}
