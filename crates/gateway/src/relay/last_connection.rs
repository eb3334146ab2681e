//! Keeps pinned clients from taking the last connection that a server accepts. Unpinned clients have
//! none of their own, so all of them would fail although they are logged in.

use std::rc::Rc;

use quorate_wire::backend::Report;

use crate::client::Client;
use crate::pool::account::Account;
use crate::pool::connections::Pool;
use crate::pool::eviction::Limit;
use crate::pool::server::Server;
use crate::worker::evict;
use crate::worker::handle::Handle;
use crate::worker::server_connection::kept_by_pinned;
use crate::worker::setup::Purpose;
use crate::worker::thread::Worker;

/// Whether the connections that PostgreSQL reserves for superusers are still free. Quorate itself
/// needs them.
const RESERVE_IS_FREE: &[u8] = b"SELECT count(*) <= current_setting('max_connections')::int \
- current_setting('superuser_reserved_connections')::int \
FROM pg_stat_activity WHERE backend_type = 'client backend'";

/// Opens a connection in place of `taken`, which the client is about to keep. Returns the error
/// for the client's statement if the server has no room for one.
pub(crate) async fn replace(
    worker: &Rc<Worker>,
    client: &Client,
    taken: &Server,
) -> Result<(), Box<Report>> {
    let (account, pool) = (&client.account, client.account.pool(taken.node));
    let place = pool.extra_place();
    let why =
        match evict::open(worker, account, &pool, taken.here, taken.part, Purpose::Extra).await {
            Ok(mut spare) => {
                let answer = spare.ask_catalog(RESERVE_IS_FREE).await.unwrap_or_default();
                if answer.column(0, 0) != Some(b"f") {
                    place.fill(&mut spare);
                    account.put(spare);
                    pool.found_room(worker.now());
                    return Ok(());
                }
                "the remaining connections are reserved for superusers".to_owned()
            }
            Err(gone) => match Limit::reached(&gone, account) {
                Some(limit) if limit == Limit::Server || has_others(worker, client, &limit) => {
                    gone.sentence()
                }
                // Nobody would starve, or the failure has another cause.
                _ => return Ok(()),
            },
        };
    pool.short.rejected.set(Some(worker.now()));
    Err(Box::new(refusal(account, &pool, &why)))
}

/// Whether other unpinned clients depend on connections that count against this limit.
fn has_others(worker: &Worker, client: &Client, limit: &Limit) -> bool {
    let depends = |other: &Rc<Handle>| {
        other.id != client.handle.id && other.pin.get().is_none() && limit.counts(&other.account)
    };
    worker.clients.borrow().values().any(depends)
}

fn refusal(account: &Account, pool: &Pool, why: &str) -> Report {
    Report::error("53300", "no server connection is left for another pinned client")
        .detail(format!(
            "This statement would keep the last connection that other clients can use. {} PostgreSQL \
             accepts no more: {why}.",
            kept_by_pinned(account, pool)
        ))
        .hint(
            "The statement did not run. Use fewer sessions for LISTEN, session-level locks and \
             temporary tables, or raise the limit in PostgreSQL.",
        )
}
