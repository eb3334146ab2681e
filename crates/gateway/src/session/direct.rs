//! Direct connections. Each client has a new connection of its own to the writer, from login to end.
//!
//! The gateway sends no statement, and reads only the headers of messages. So it cannot move the session,
//! and closes it when the writer changes. Answers pass the gate like all others (R12, R29).

mod requests;
mod splice;

use std::rc::Rc;

use bytes::BufMut;
use quorate_wire::backend::{AUTHENTICATION, ERROR, KEY_DATA, READY, Report};
use quorate_wire::frame::put;
use quorate_wire::{CancelKey, Startup};

use self::splice::Splice;
use crate::error::fatal;
use crate::net::buffered_socket::End;
use crate::pool::account::Account;
use crate::pool::demand::{Demand, Fit};
use crate::pool::server::{Gone, Part, Server};
use crate::session::wal_client;
use crate::transaction::Pin;
use crate::worker::cut_off::last_word;
use crate::worker::handle::{Handle, State};
use crate::worker::setup::Purpose;
use crate::worker::thread::Worker;
use crate::worker::{evict, server_connection};

/// A client that is authenticated, and still lacks its server connection.
pub(crate) struct Login {
    pub(crate) end: End,
    pub(crate) handle: Rc<Handle>,
    /// The startup packet for the server.
    pub(crate) packet: Rc<Startup>,
    pub(crate) key: CancelKey,
}

/// Why a client has got no server connection.
enum Failed {
    Gateway(Report),
    Server(Gone),
}

/// Serves a client to its end. Returns the gateway's last message for it, if there is one.
pub(crate) async fn serve(worker: &Rc<Worker>, login: &mut Login) -> Option<Report> {
    let Login { end, handle, packet, key } = login;
    handle.state.set(State::Waiting);
    put(&mut end.out, AUTHENTICATION, |out| out.put_u32(0));
    let demand = Demand { fit: Fit::Direct(Rc::clone(packet)), ..Demand::default() };
    let _counted = Counted::new(&handle.account);
    let opened = tokio::select! {
        biased;
        opened = Box::pin(open(worker, &handle.account, &demand)) => opened,
        () = wal_client::left(end) => return None,
    };
    let mut server = match opened {
        Ok(_) if handle.killed.get() => return Some(last_word(worker, handle)),
        Ok(server) => server,
        Err(Failed::Gateway(report)) => return Some(fatal(report)),
        Err(Failed::Server(Gone::Refused(body))) => {
            put(&mut end.out, ERROR, |out| out.put_slice(&body));
            return None;
        }
        Err(Failed::Server(Gone::Lost(why))) => {
            return Some(fatal(server_connection::no_writer(&worker.view(), Some(why))));
        }
    };
    end.out.extend(server.greeting.take().unwrap_or_default());
    // The real process ID, which the client may look for in `pg_locks`.
    put(&mut end.out, KEY_DATA, |out| {
        out.put_i32(server.key.pid);
        out.put_slice(&key.secret);
    });
    put(&mut end.out, READY, |out| out.put_u8(b'I'));
    handle.linked.replace(Some(Rc::clone(&server.linked)));
    handle.pin.set(Some(Pin::Direct));
    handle.state.set(State::Idle);
    Splice::new(worker, handle, end, &mut server).run().await
}

/// Logs in to the writer. Waits up to `hold_ms` for one that serves.
async fn open(
    worker: &Rc<Worker>,
    account: &Rc<Account>,
    demand: &Demand,
) -> Result<Box<Server>, Failed> {
    let since = worker.now();
    let mut tries = 0;
    loop {
        if account.paused.get() {
            let resumed = server_connection::resumed(worker, account).await;
            resumed.map_err(|report| Failed::Gateway(*report))?;
        }
        let writer = wal_client::writer(worker, since).await.map_err(Failed::Gateway)?;
        let pool = account.pool(writer.node);
        let mut place = pool.extra_place();
        place.pin(worker.now());
        let part = Part::Writer(writer.term);
        let opening =
            evict::open_with(worker, account, &pool, writer.here, part, Purpose::Pool, demand);
        let gone = match opening.await {
            Ok(mut server) => {
                place.fill(&mut server);
                return Ok(server);
            }
            Err(gone) => gone,
        };
        drop(place);
        // A full server rejects the login at once, as it would without the gateway.
        let is_late = worker.now() >= since + worker.view().wanted.hold_ms;
        if is_late || !gone.passes() || gone.has_code("53300") {
            return Err(Failed::Server(gone));
        }
        tries += 1;
        worker.changed(worker.pause(tries)).await;
    }
}

/// Counts a direct connection of an account, for which no catalog is read.
struct Counted<'a>(&'a Account);

impl<'a> Counted<'a> {
    fn new(account: &'a Account) -> Self {
        account.direct_connections.update(|count| count + 1);
        Self(account)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.direct_connections.update(|count| count - 1);
    }
}
