//! Accepts connections on a port, and turns away those beyond the limit.

use std::net::SocketAddr;
use std::os::fd::BorrowedFd;
use std::rc::Rc;
use std::sync::Arc;

use quorate_wire::backend::Report;
use rustix::net::{self, RecvFlags, Shutdown};

use crate::limits;
use crate::listener::gateway::client;
use crate::listener::port::{Accepted, OpenListener};
use crate::listener::proxy::{self, Proxies, Unnamed};
use crate::listener::startup;
use crate::net::address::Shown;
use crate::net::buffered_socket::Io;
use crate::net::socket::send;
use crate::worker::shared::Shared;
use crate::worker::thread::Worker;

pub(super) async fn run(
    worker: Rc<Worker>,
    shared: Arc<Shared>,
    listener: OpenListener,
    (entrance, proxies): (startup::Entrance, Proxies),
) {
    // Each task that rejects a client holds one reference.
    let (mut warned_at, rejecting) = (None, Rc::new(()));
    loop {
        let (accepted, peer) = match listener.accept().await {
            // Dropped without an error message, as if the process had died.
            Ok(_) if shared.is_closed() => continue,
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept clients");
                tokio::time::sleep(limits::ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        let (shared, is_proxy) = (Arc::clone(&shared), proxies.contains(peer));
        let Some(connection) = shared.connection(&worker) else {
            let now = worker.now();
            if warned_at.is_none_or(|at| now >= at + limits::TURNED_AWAY_TOLD_MS) {
                tracing::warn!(address = %Shown(peer), "rejected a client: too many clients");
                warned_at = Some(now);
            }
            if Rc::strong_count(&rejecting) > limits::REJECTING_MAX {
                reject_at_once(accepted.socket());
                continue;
            }
            let counted = Rc::clone(&rejecting);
            tokio::task::spawn_local(async move {
                if let Some((io, address)) = arrive(&shared, accepted, peer, is_proxy).await {
                    startup::reject(&shared, io, address, &too_many_connections()).await;
                }
                drop(counted);
            });
            continue;
        };
        let (worker, entrance) = (Rc::clone(&worker), entrance.clone());
        let serve = move |shared, io, address| {
            tokio::task::spawn_local(client(
                worker,
                shared,
                io,
                (address, entrance),
                Some(connection),
            ));
        };
        // A task of its own, so that no client keeps the memory for reading a header.
        if is_proxy {
            tokio::task::spawn_local(async move {
                if let Some((io, address)) = arrive(&shared, accepted, peer, is_proxy).await {
                    serve(shared, io, address);
                }
            });
        } else {
            serve(shared, accepted.into(), peer);
        }
    }
}

/// The connection at the client's first byte, and the client's address. `None` if it has ended.
async fn arrive(
    shared: &Shared,
    mut accepted: Accepted,
    peer: SocketAddr,
    is_proxy: bool,
) -> Option<(Io, SocketAddr)> {
    let client = match &mut accepted {
        Accepted::Tcp(tcp) if is_proxy => proxy::read_client(tcp, peer).await,
        Accepted::Tcp(_) | Accepted::Unix(_) => Ok(peer),
    };
    let io = Io::from(accepted);
    match client {
        Ok(address) => return Some((io, address)),
        Err(Unnamed::Gone) => {}
        Err(Unnamed::NoHeader) => {
            tracing::info!(address = %peer, "rejected a connection from a proxy: it has no PROXY header");
            Box::pin(startup::reject(shared, io, peer, &proxy::no_header(peer))).await;
        }
    }
    None
}

fn too_many_connections() -> Report {
    Report::fatal("53300", "too many clients on this node's gateway")
        .detail("The limit includes clients that have not logged in yet.")
        .hint("Raise gateway.clients_max and the limit of open files, or connect to another node.")
}

/// Closes a connection without waiting for its first packet. The error fits into the new socket's
/// buffer, so this does not block.
fn reject_at_once(socket: BorrowedFd<'_>) {
    let said = send(socket, &too_many_connections().encode()).and_then(|_| {
        net::shutdown(socket, Shutdown::Write)?;
        // Unread bytes would reset the connection, and the client would lose the error.
        let _ = net::recv(socket, &mut [0; limits::WELCOME], RecvFlags::DONTWAIT);
        Ok(())
    });
    if let Err(error) = said {
        tracing::debug!(%error, "could not send the error to a rejected client");
    }
}
