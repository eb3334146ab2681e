//! Makes room on a server that accepts no more connections, by closing the connection that was idle
//! for longest.
//!
//! Each pool keeps its connections for the next burst. Without this, the pools of one role could
//! lock out all other roles until `idle_ms` has passed.

use std::rc::Rc;
use std::time::Duration;

use tokio::time::timeout;

use crate::limits;
use crate::nodes::remote;
use crate::pool::account::Account;
use crate::pool::connections::Pool;
use crate::pool::demand::Demand;
use crate::pool::eviction::{Eviction, Limit};
use crate::pool::server::{Gone, Part, Server};
use crate::worker::connect;
use crate::worker::setup::Purpose;
use crate::worker::thread::Worker;

/// Opens a connection for a pool, and closes idle ones of other pools if the server has no room.
pub(crate) async fn open(
    worker: &Rc<Worker>,
    account: &Rc<Account>,
    pool: &Pool,
    here: bool,
    part: Part,
    purpose: Purpose,
) -> Result<Box<Server>, Gone> {
    open_with(worker, account, pool, here, part, purpose, &Demand::default()).await
}

/// The same for a client: see [`connect::open_with`].
pub(crate) async fn open_with(
    worker: &Rc<Worker>,
    account: &Rc<Account>,
    pool: &Pool,
    here: bool,
    part: Part,
    purpose: Purpose,
    demand: &Demand,
) -> Result<Box<Server>, Gone> {
    let at = (pool.node, here);
    let mut tries = 0;
    loop {
        let gone = match connect::open_with(worker, account, at, part, purpose, demand).await {
            Ok(server) => return Ok(server),
            Err(gone) => gone,
        };
        let Some(limit) = Limit::reached(&gone, account) else { return Err(gone) };
        connect::back_off(worker, pool, &limit);
        let give_up = || {
            pool.short.rejected.set(Some(worker.now()));
            Err(gone)
        };
        if tries >= limits::EVICTIONS_MAX {
            return give_up();
        }
        let of = |idle_ms| Eviction {
            node: pool.node,
            limit: limit.clone(),
            idle_ms,
            spares_clients: false,
        };
        // A pool that has connections shares them, rather than take recently used ones of others.
        let idle_ms = if pool.has_made() { limits::ROOM_AGAIN_MS } else { limits::ROOM_IDLE_MS };
        if !make_room(worker, of(idle_ms)).await {
            if !pool.has_made() {
                tokio::time::sleep(Duration::from_millis(limits::ROOM_IDLE_MS)).await;
            }
            // A pool without any connection takes one of busy pools, too.
            if pool.has_made() || !make_room(worker, of(0)).await {
                return give_up();
            }
        }
        // The backend of the closed connection ends a moment later.
        tries += 1;
        tokio::time::sleep(worker.pause(tries)).await;
    }
}

/// Closes an idle connection of this thread, of another one, or of another node's gateway. False if
/// there is none.
pub(super) async fn make_room(worker: &Rc<Worker>, eviction: Eviction) -> bool {
    if here(worker, &eviction) {
        return true;
    }
    let Some(shared) = worker.shared.upgrade() else { return false };
    // One closed connection is enough for all who wait.
    let turn = timeout(limits::EVICTION_WAIT, worker.evictions.acquire()).await;
    let Ok(Ok(turn)) = turn else { return false };
    let mut elsewhere = std::pin::pin!(async {
        timeout(limits::EVICTION_WAIT, shared.evict(&eviction)).await == Ok(true)
            || remote::evict(&worker.world, &eviction).await
    });
    if let Ok(done) = timeout(limits::EVICTION_WAIT, &mut elsewhere).await {
        return done;
    }
    // A far node's late answer counts, but a dead one must not delay other pools.
    drop(turn);
    elsewhere.await
}

/// Closes this thread's longest idle connection that counts against the limit. False if there is
/// none.
pub(crate) fn here(worker: &Worker, eviction: &Eviction) -> bool {
    let has_clients =
        || worker.clients.borrow().values().any(|it| eviction.limit.counts(&it.account));
    if eviction.spares_clients && has_clients() {
        return false;
    }
    let accounts = worker.accounts().into_iter().filter(|a| eviction.limit.counts(a));
    let pools = accounts.flat_map(|a| a.pools()).filter(|pool| pool.node == eviction.node);
    let idle = pools.filter_map(|pool| Some((pool.idle_since()?, pool)));
    let Some((since, pool)) = idle.min_by_key(|(since, _)| *since) else { return false };
    let now = worker.now();
    connect::back_off(worker, &pool, &eviction.limit);
    now >= since.saturating_add(eviction.idle_ms) && pool.evict(now)
}

/// Closes idle connections of any gateway while the local server is over its budget: Quorate needs more
/// for itself, or superusers have used their reserve.
pub(super) fn keep_budget(worker: &Rc<Worker>) {
    let Some(local) = worker.world.local().filter(|it| it.budget.excess() > 0) else { return };
    let view = worker.view();
    let replica = view.replicas.iter().find(|it| it.here).map(|it| it.node);
    let Some(node) = view.writer.filter(|it| it.here).map(|it| it.node).or(replica) else { return };
    let worker = Rc::clone(worker);
    tokio::task::spawn_local(async move {
        let eviction = Eviction {
            node,
            limit: Limit::Server,
            idle_ms: limits::ROOM_AGAIN_MS,
            spares_clients: false,
        };
        while local.budget.excess() > 0 && make_room(&worker, eviction.clone()).await {}
    });
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_core::NodeId;
    use quorate_core::gateway::Gateway;
    use quorate_wire::backend::Report;
    use quorate_wire::frame::HEADER;

    use super::*;
    use crate::pool::thread_share::Share;

    #[test]
    fn the_error_shows_which_limit_was_reached() {
        let account = |database, user| {
            Account::new(database, user, &Gateway::default(), Share::default(), Default::default())
        };
        let refused = |routine: &str| {
            let body = [b"SFATAL\0C53300\0Mzu viele\0R", routine.as_bytes(), b"\0\0"].concat();
            Limit::reached(&Gone::Refused(body.into()), &account("shop", "app")).unwrap()
        };
        for (routine, counts) in [
            ("InitProcess", [true, true, true]),
            ("InitializeSessionUserId", [true, false, false]),
            ("CheckMyDatabase", [false, true, false]),
        ] {
            let limit = refused(routine);
            let others = [("other", "app"), ("shop", "other"), ("other", "other")];
            assert_eq!(others.map(|(d, u)| limit.counts(&account(d, u))), counts, "{routine}");
            let node = NodeId::new("n2").unwrap();
            let eviction = Eviction { node, limit, idle_ms: 7, spares_clients: true };
            assert_eq!(Eviction::parse(&eviction.encode()), Some(eviction));
        }
        let later = Report::fatal("57P03", "the database system is starting up").encode();
        let later = Gone::Refused(Bytes::copy_from_slice(&later[HEADER..]));
        assert_eq!(Limit::reached(&later, &account("shop", "app")), None);
    }
}
