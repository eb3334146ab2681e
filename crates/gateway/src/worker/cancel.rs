//! Cancel requests: any gateway of the cluster passes them to the server that works for the client.

use std::rc::Rc;
use std::sync::Arc;

use quorate_wire::startup::VERSION_3_0;
use quorate_wire::{CancelKey, FirstPacket};
use tokio::time::timeout;

use crate::limits;
use crate::nodes::{remote, sessions, stream_header};
use crate::pool::server::Linked;
use crate::transaction::Pin;
use crate::worker::handle::Handle;
use crate::worker::shared::Shared;
use crate::worker::thread::Worker;

/// The part of a client's secret that fits into a cancel key of its protocol version.
pub(crate) fn secret(secret: &[u8; 32], version: u32) -> &[u8] {
    if has_short_key(version) { &secret[..4] } else { secret }
}

/// Handles a cancel request for any client of the cluster. Returns when the request is done:
/// closing the connection is its only answer.
pub(crate) async fn request(worker: &Rc<Worker>, shared: &Arc<Shared>, key: CancelKey) {
    if shared.cancel(key.clone()).await {
        return;
    }
    // No client of this gateway has the key. The key does not show which gateway issued it: ask
    // all.
    let turn = timeout(limits::CANCEL_WAIT, worker.cancels.acquire()).await;
    if turn.is_err() || !remote::cancel(&worker.world, &key).await {
        tracing::info!("ignored a cancel request: no gateway knows its key");
    }
}

/// Cancels what a client of this thread waits for. False if no client here has the key.
pub(crate) async fn here(worker: &Rc<Worker>, key: &CancelKey) -> bool {
    let is_owner = |handle: &&Rc<Handle>| {
        matches!(key.secret.len(), 4 | 32)
            && equal_in_constant_time(&handle.secret[..key.secret.len()], &key.secret)
    };
    let is_direct = |handle: &&Rc<Handle>| {
        handle.pin.get() == Some(Pin::Direct)
            && handle.linked.borrow().as_ref().is_some_and(|linked| linked.key.pid == key.pid)
    };
    let owner = {
        let clients = worker.clients.borrow();
        match clients.get(&key.pid.cast_unsigned()) {
            Some(handle) => Some(handle).filter(is_owner).cloned(),
            None => clients.values().filter(is_direct).find(is_owner).cloned(),
        }
    };
    let Some(owner) = owner else { return false };
    client(worker, &owner).await;
    true
}

/// Cancels what a client waits for. Returns whether the request is surely done.
pub(crate) async fn client(worker: &Rc<Worker>, handle: &Handle) -> bool {
    // The server may be lost before it acts, and the request must not begin again then.
    handle.cancelled.set(true);
    let linked = handle.linked.borrow().clone();
    match linked {
        Some(linked) if !linked.control.asks.get() => return sent(worker, &linked).await,
        None => handle.task_waker.ring(),
        Some(_) => {}
    }
    true
}

/// Cancels the statement that runs on a server connection of this thread.
pub(crate) fn statement(worker: &Rc<Worker>, linked: &Rc<Linked>) {
    tokio::task::spawn_local(sent(worker, linked));
}

/// Sends a cancel request for a server connection of this thread. Until it is done, the connection
/// serves no other client: the request would hit that client's statement. Returns whether it is
/// surely done.
pub(crate) fn sent(worker: &Rc<Worker>, linked: &Rc<Linked>) -> impl Future<Output = bool> + use<> {
    linked.control.cancels.set(linked.control.cancels.get() + 1);
    let (worker, linked) = (Rc::clone(worker), Rc::clone(linked));
    async move {
        let done = forward(&worker, &linked).await;
        if !done {
            tracing::debug!("closing a server connection: a cancel request may still reach it");
            linked.control.cancel_lost.set(true);
        }
        linked.control.cancels.set(linked.control.cancels.get() - 1);
        linked.control.wake();
        done
    }
}

/// Whether the request is surely done.
async fn forward(worker: &Rc<Worker>, linked: &Linked) -> bool {
    let packet = FirstPacket::Cancel(linked.key.clone()).encode();
    if linked.here {
        let Some(local) = worker.world.local() else { return true };
        let sent = sessions::cancel(&*worker.world, &local, linked.key.pid, &packet);
        return timeout(limits::CANCEL_WAIT, sent).await.is_ok();
    }
    let Ok(mut stream) = worker.world.dial(linked.node).await else { return true };
    if remote::ask(&mut stream, &stream_header::cancel(&linked.key)).await.is_err() {
        return false;
    }
    // The other node closes the stream after it has sent the signal.
    let mut rest = Vec::new();
    let closed = tokio::io::AsyncReadExt::read_to_end(&mut stream, &mut rest);
    matches!(timeout(limits::CANCEL_WAIT, closed).await, Ok(Ok(_)))
}

/// Compares two secrets in constant time.
fn equal_in_constant_time(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len() && a.iter().zip(b).fold(0, |all, (x, y)| all | (x ^ y)) == 0
}

/// Whether this protocol version has cancel keys of only 4 bytes.
fn has_short_key(version: u32) -> bool {
    version <= VERSION_3_0
}
