//! Waits a moment until a replica has replayed a WAL position.
//!
//! Heartbeats report the replay position four times a second, but replay mostly follows a commit
//! within a millisecond. So a read asks its replica, on the connection that it is about to use.
//! Reads of one thread share these queries.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use quorate_core::{Lsn, NodeId, Term};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::limits;
use crate::pool::account::Account;
use crate::pool::server::Server;
use crate::worker::thread::Worker;
use crate::world::{Replica, Token};

/// What a thread has found out about each replica.
#[derive(Default)]
pub(crate) struct Replays(RefCell<Vec<Rc<Replay>>>);

/// One start of a replica's server.
#[derive(Default)]
struct Replay {
    node: NodeId,
    incarnation: u64,
    /// The last position, and the term to whose history it belongs.
    position: Cell<Token>,
    /// Held during a query.
    turn: tokio::sync::Mutex<()>,
    /// Queries in a row that found the same position.
    unmoved: Cell<u32>,
    /// Until when no read waits for this replica, by the worker's clock, and for how long that was.
    skipped: Cell<Option<(u64, u64)>>,
}

impl Replay {
    fn has(&self, token: Token) -> bool {
        let position = self.position.get();
        position.term == token.term && position.lsn >= token.lsn
    }
}

impl Replays {
    fn of(&self, node: NodeId, incarnation: u64) -> Rc<Replay> {
        let mut all = self.0.borrow_mut();
        if let Some(known) = all.iter().find(|r| r.incarnation == incarnation && r.node == node) {
            return Rc::clone(known);
        }
        all.retain(|replay| replay.node != node);
        let new = Rc::new(Replay { node, incarnation, ..Replay::default() });
        all.push(Rc::clone(&new));
        new
    }
}

/// Whether a replica is known to show a client the data up to a position of the present term.
/// `sighting` is that client's.
pub(crate) fn has(
    worker: &Worker,
    sighting: Option<&Sighting>,
    replica: &Replica,
    token: Token,
) -> bool {
    let (node, incarnation) = (replica.node, replica.incarnation);
    let sighting = sighting.filter(|seen| seen.is_of(node, incarnation));
    let known = replica.replayed.max(sighting.map_or(Lsn(0), |seen| seen.lsn));
    replica.term == token.term
        && (known >= token.lsn || worker.replays.of(node, incarnation).has(token))
}

/// Whether a read should wait for this replica's replay.
pub(crate) fn is_prompt(worker: &Worker, replica: &Replica, term: Term) -> bool {
    let skipped = worker.replays.of(replica.node, replica.incarnation).skipped.get();
    replica.term == term && skipped.is_none_or(|(until, _)| worker.now() >= until)
}

/// Lets no read wait for this replica for at least `least_ms`, and longer if it was late before.
pub(crate) fn skip(worker: &Worker, (node, incarnation): (NodeId, u64), least_ms: u64) {
    let (replay, now) = (worker.replays.of(node, incarnation), worker.now());
    let (until, last_ms) = replay.skipped.get().unwrap_or_default();
    // Reads that gave up together count once.
    if now >= until {
        let ms = (2 * last_ms).clamp(least_ms, limits::LATE_SKIP_MAX_MS);
        replay.skipped.set(Some((now + ms, ms)));
    }
}

/// Waits until the replica has replayed a position. If it is late, gives the connection back.
pub(crate) async fn reach(
    worker: &Worker,
    account: &Rc<Account>,
    mut server: Box<Server>,
    (token, deadline): (Token, Instant),
) -> Option<Box<Server>> {
    let which = (server.node, server.incarnation);
    let replay = worker.replays.of(which.0, which.1);
    if timeout_at(deadline, follow(&replay, &mut server, token)).await == Ok(Some(())) {
        replay.skipped.set(None);
        return Some(server);
    }
    skip(worker, which, limits::LATE_SKIP_MS);
    let account = Rc::clone(account);
    // The last query may still be under way.
    tokio::task::spawn_local(async move {
        if let Ok(Ok(_)) = timeout(limits::FINISH_WAIT, server.settle()).await {
            server.control.asks.set(false);
            account.put(server);
        }
    });
    None
}

async fn follow(replay: &Replay, server: &mut Server, token: Token) -> Option<()> {
    while !replay.has(token) {
        let _turn = replay.turn.lock().await;
        if replay.has(token) {
            break;
        }
        if replay.unmoved.get() >= limits::REPLAY_QUERIES_AT_ONCE {
            sleep(limits::REPLAY_PAUSE).await;
        }
        let lsn = server.ask(b"SELECT pg_catalog.pg_last_wal_replay_lsn()").await.ok()?.lsn(0)?;
        // The same position in another term's history may lack the commits that the read needs.
        let term =
            server.ceiling().map(|ceiling| ceiling.term).filter(|term| *term == token.term)?;
        let has_moved = replay.position.replace(Token { term, lsn }).lsn != lsn;
        replay.unmoved.set(if has_moved { 0 } else { replay.unmoved.get().saturating_add(1) });
    }
    Some(())
}

/// A replica that has shown a session the data up to `lsn`, whatever its replay position says.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sighting {
    node: NodeId,
    incarnation: u64,
    pub(crate) lsn: Lsn,
}

impl Sighting {
    pub(crate) fn new(server: &Server, lsn: Lsn) -> Self {
        Self { node: server.node, incarnation: server.incarnation, lsn }
    }

    pub(crate) fn is_of(self, node: NodeId, incarnation: u64) -> bool {
        (self.node, self.incarnation) == (node, incarnation)
    }
}
