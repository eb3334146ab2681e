//! Opens connections to servers, and prepares them for clients.

use std::cell::Cell;
use std::rc::Rc;

use quorate_core::NodeId;
use tokio::sync::Semaphore;

use crate::limits;
use crate::pool::account::Account;
use crate::pool::connections::Pool;
use crate::pool::demand::Demand;
use crate::pool::eviction::Limit;
use crate::pool::server::{Gone, Part, Server};
use crate::worker::setup::{Purpose, Setup};
use crate::worker::thread::Worker;
use crate::world::View;

/// A thread's new connections to one server.
pub(crate) struct Dials {
    pub(super) turns: Semaphore,
    spare_turns: Semaphore,
    /// No pool opens a spare connection before this time by the worker's clock.
    spares_from: Cell<u64>,
}

impl Default for Dials {
    fn default() -> Self {
        Self {
            turns: Semaphore::new(limits::DIALS_MAX),
            spare_turns: Semaphore::new(limits::SPARE_DIALS_MAX),
            spares_from: Cell::new(0),
        }
    }
}

/// Opens no spare connections for a while, because they would compete with clients for this limit.
pub(super) fn back_off(worker: &Worker, pool: &Pool, limit: &Limit) {
    let from = worker.now() + limits::FILL_AGAIN_MS;
    match limit {
        Limit::Server => worker.dials(pool.node).spares_from.set(from),
        Limit::Role(_) | Limit::Database(_) => pool.fill_from.set(from),
    }
}

/// Opens idle connections for a coming burst: in every pool that was used, and to the present
/// writer for every account that uses any server.
pub(crate) fn fill(worker: &Rc<Worker>) {
    let view = worker.view();
    for account in worker.accounts() {
        let spec = account.spec();
        let pools = account.pools();
        if spec.min_idle == 0 || pools.is_empty() || account.paused.get() || spec.disabled.is_some()
        {
            continue;
        }
        if let Some(w) = view.writer {
            fill_pool(worker, &account, (w.node, w.here), Part::Writer(w.term));
        }
        let used = |node| pools.iter().any(|pool| pool.node == node);
        for r in view.replicas.iter().filter(|r| used(r.node)) {
            fill_pool(worker, &account, (r.node, r.here), Part::Replica);
        }
    }
}

fn fill_pool(worker: &Rc<Worker>, account: &Rc<Account>, at: (NodeId, bool), part: Part) {
    let (pool, dials) = (account.pool(at.0), worker.dials(at.0));
    if worker.now() < pool.fill_from.get().max(dials.spares_from.get())
        || pool.filling.replace(true)
    {
        return;
    }
    let (worker, account) = (Rc::clone(worker), Rc::clone(account));
    tokio::task::spawn_local(async move {
        // `PAUSE` waits until no connection is left, and clients of a disabled pool may not use
        // any.
        while let Ok(_turn) = dials.spare_turns.acquire().await
            && worker.now() >= dials.spares_from.get()
            && is_serving(&worker.view(), at.0, part)
            && !account.paused.get()
            && !account.stopped.get()
            && let Some(place) = pool.spare_place(part, account.spec().min_idle)
        {
            let demand = Demand::spare(account.last_startup.borrow().clone());
            match open_with(&worker, &account, at, part, Purpose::Pool, &demand).await {
                Ok(mut server) => {
                    place.fill(&mut server);
                    account.put(server);
                }
                Err(gone) => {
                    let why = gone.sentence();
                    tracing::debug!(node = %at.0, "cannot open an idle server connection: {why}");
                    if let Some(limit) = Limit::reached(&gone, &account) {
                        back_off(&worker, &pool, &limit);
                    } else if !gone.passes() {
                        account.last_startup.take();
                        pool.fill_from.set(worker.now() + limits::FILL_AGAIN_MS);
                    }
                    break;
                }
            }
        }
        pool.filling.set(false);
    });
}

/// Opens a connection and prepares it for clients.
pub(crate) async fn open(
    worker: &Rc<Worker>,
    account: &Rc<Account>,
    at: (NodeId, bool),
    part: Part,
    purpose: Purpose,
) -> Result<Box<Server>, Gone> {
    open_with(worker, account, at, part, purpose, &Demand::default()).await
}

/// The same with a client's startup parameters. The connection gets its other settings, too, if that
/// saves a round trip.
pub(crate) async fn open_with(
    worker: &Rc<Worker>,
    account: &Rc<Account>,
    (node, here): (NodeId, bool),
    part: Part,
    purpose: Purpose,
    demand: &Demand,
) -> Result<Box<Server>, Gone> {
    let opening = Box::pin(Setup { worker, account, node, here, part, demand, purpose }.run());
    tokio::select! {
        biased;
        opened = opening => opened,
        () = left(worker, node, part) => Err(Gone::Lost(match part {
            Part::Writer(_) => format!("{node} is no longer the writer"),
            Part::Replica => format!("{node} no longer answers reads"),
        })),
    }
}

/// Returns when a server is known to have lost its role as the writer or as a replica. A dead host
/// sends nothing, and clients would wait for it while another one serves.
pub(crate) async fn left(worker: &Worker, node: NodeId, part: Part) {
    let mut changes = worker.world.changes();
    while is_serving(&worker.world.view(), node, part) {
        if changes.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

pub(super) fn is_serving(view: &View, node: NodeId, part: Part) -> bool {
    match part {
        Part::Writer(term) => view.writer.is_some_and(|w| w.term == term),
        Part::Replica => view.replicas.iter().any(|r| r.node == node),
    }
}
