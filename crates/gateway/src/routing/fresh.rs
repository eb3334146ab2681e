//! Reads at the level `fresh` (R19): which ones a replica may answer, and their two waits.
//! [`quorate_core::fresh`] explains the rule.
//!
//! ```text
//!   get the floor ─▶ wait for replay ─▶ run the query ─▶ wait until the writer shows the same ─▶ client
//!         └───────────────┴───── late: the writer answers instead ─────┘
//! ```

use quorate_core::gateway::ReadFrom;
use quorate_core::{Lsn, NodeId};
use quorate_replication::Shown;
use quorate_wire::sql::Access;
use tokio::time::{Instant, timeout};

use crate::client::Client;
use crate::floors::Source;
use crate::limits;
use crate::metrics::route::Because;
use crate::pool::server::{Part, Server};
use crate::protocol::group::Group;
use crate::routing::monotonic_reads::skips_copies;
use crate::routing::read_route::{self, Way};
use crate::routing::writer_only;
use crate::worker::replay;
use crate::worker::thread::Worker;
use crate::world::{Replica, Token, View};

/// Chooses the server for a read.
#[inline(never)]
pub(crate) fn way(client: &Client, view: &View, worker: &Worker, group: &Group) -> Way {
    let reads = &client.options.reads;
    if reads.read_from == ReadFrom::Writer {
        return Way::Writer(Because::Asked);
    }
    if view.replicas.is_empty() {
        return Way::Writer(Because::NoReplica);
    }
    let obstacle = lasting_obstacle(client, view, group);
    let source = match obstacle.map_or_else(|| source(client, view, worker), Err) {
        Ok(source) => source,
        Err(because) => return Way::Writer(because),
    };
    if client.account.take_heavy_run(group.fingerprint) {
        return Way::Writer(Because::LargeOrSlow);
    }
    let (now, load) = ((worker.view_age_ms(), worker.turn()), |node| client.account.load(node));
    let is_prompt = |replica: &Replica| replay::is_prompt(worker, replica, source.term());
    match read_route::read(reads, None, view, now, load, is_prompt) {
        Way::Replica { node, .. } if read_route::is_writer_better(reads, view, node, load) => {
            Way::Writer(Because::LeastBusy)
        }
        // As at `strong`, the level counts for more than the choice of a server.
        Way::Nobody => Way::Writer(Because::NotReplayed),
        way @ Way::Writer(_) => way,
        way @ Way::Replica { .. } => {
            judge(worker, client, &source).map_or_else(Way::Writer, |()| way)
        }
    }
}

/// Checks by the present definitions that a read reaches no code that only the writer may run.
fn judge(worker: &Worker, client: &Client, source: &Source) -> Result<(), Because> {
    client.routing.replica.judged_at.set(None);
    // The writer would reject such a client's writes, too.
    if client.options.only_reads.is_some() {
        return Ok(());
    }
    let change = source.catalog_changed().ok_or(Because::NoFloor)?;
    if let Some(because) = writer_only::obstacle(worker, client, change) {
        return Err(because);
    }
    client.routing.replica.judged_at.set(Some(change.lsn));
    Ok(())
}

/// Why no replica can answer this read, however long it waits.
pub(crate) fn lasting_obstacle(client: &Client, view: &View, group: &Group) -> Option<Because> {
    let is_query = group.access == Access::Read && group.plain && group.whole;
    if !is_query || group.texts > 1 || group.many {
        Some(Because::NotOneQuery)
    } else if group.len > limits::REPLAY_MAX {
        Some(Because::LargeOrSlow)
    } else if has_async_commits(client, view) {
        Some(Because::AsyncCommits)
    } else if client.history.is_ahead() {
        // At a weaker level, the session may have seen commits beyond the floor.
        Some(Because::NotVisible)
    } else {
        client.routing.replica.fallback.get()
    }
}

/// Whether the settings let commits of the client's database bypass the floor.
pub(crate) fn has_async_commits(client: &Client, view: &View) -> bool {
    skips_copies(client) || view.region_database.as_deref() == Some(&client.account.database)
}

/// The writer, if it grants floors that cover this client's database.
fn source(client: &Client, view: &View, worker: &Worker) -> Result<Source, Because> {
    let source = view.writer.and_then(|writer| worker.floors.of(&worker.world, writer));
    let source = source.filter(|source| !source.is_late()).ok_or(Because::NoFloor)?;
    match source.shown().ok_or(Because::NoFloor)?.is_asynchronous(&client.account.database) {
        true => Err(Because::AsyncCommits),
        false => Ok(source),
    }
}

/// The writer whose floor this replica has replayed, if that is known without a wait. Call this
/// right after [`way`].
pub(crate) fn admit_at_once(
    worker: &Worker,
    client: &Client,
    view: &View,
    node: NodeId,
) -> Option<Source> {
    let source = worker.floors.of(&worker.world, view.writer?)?;
    let judged_at = client.routing.replica.judged_at.get().or(client
        .options
        .only_reads
        .as_ref()
        .map(|_| Lsn(0)))?;
    let floor = Token { term: source.term(), lsn: source.floor_now()?.max(judged_at) };
    let replica = view.replicas.iter().find(|replica| replica.node == node)?;
    replay::has(worker, client.history.sighting(), replica, floor).then_some(source)
}

/// The first wait: until the replica has replayed every commit that the writer may show.
pub(crate) async fn admit(
    worker: &Worker,
    client: &Client,
    server: Box<Server>,
) -> Result<(Box<Server>, Source), Because> {
    let (deadline, view) = (Instant::now() + limits::REPLAY_WAIT, worker.view());
    let granted = async {
        let source = source(client, &view, worker)?;
        let lsn = source.floor().await.ok_or(Because::NoFloor)?;
        // The definitions may have changed during the waits.
        judge(worker, client, &source)?;
        let change = client.routing.replica.judged_at.get();
        let floor = Token { term: source.term(), lsn: lsn.max(change.unwrap_or_default()) };
        Ok((floor, source))
    };
    let (floor, source) = match granted.await {
        Ok(granted) => granted,
        Err(because) => {
            client.account.put(server);
            return Err(because);
        }
    };
    let is_it = |r: &&Replica| r.node == server.node && r.incarnation == server.incarnation;
    let has_floor = view
        .replicas
        .iter()
        .find(is_it)
        .is_some_and(|r| replay::has(worker, client.history.sighting(), r, floor));
    #[cfg(feature = "sabotage")]
    let has_floor = has_floor || crate::sabotage::is("fresh-replay");
    let server = match has_floor {
        true => Some(server),
        false => replay::reach(worker, &client.account, server, (floor, deadline)).await,
    };
    Ok((server.ok_or(Because::NotReplayed)?, source))
}

/// The writer that must show what this server answers to the client's present read, if any must.
pub(crate) fn witness(client: &Client, server: &Server) -> Option<Source> {
    #[cfg(feature = "sabotage")]
    if crate::sabotage::is("fresh-hold") {
        return None;
    }
    (server.part == Part::Replica).then(|| client.routing.replica.floor_from.borrow().clone())?
}

/// The ceiling of a server's last answer, if it belongs to the history of that writer.
fn ceiling(server: &Server, source: &Source) -> Option<Lsn> {
    server.ceiling().filter(|ceiling| ceiling.term == source.term()).map(|ceiling| ceiling.lsn)
}

/// Whether a server's complete answer may leave without a wait.
#[inline]
pub(crate) fn may_leave(client: &Client, server: &Server) -> bool {
    server.part != Part::Replica || is_confirmed(client, server)
}

fn is_confirmed(client: &Client, server: &Server) -> bool {
    witness(client, server).is_none_or(|source| {
        ceiling(server, &source).zip(source.shown()).is_some_and(|(ceiling, shown)| {
            shown.visible >= ceiling && check(client, &shown).is_ok()
        })
    })
}

/// Checks that no commit up to a read's ceiling has made its answer invalid.
fn check(client: &Client, shown: &Shown) -> Result<(), Because> {
    if shown.is_asynchronous(&client.account.database) {
        return Err(Because::AsyncCommits);
    }
    match client.routing.replica.judged_at.get() {
        Some(change) if shown.catalog_changed != Some(change) => Err(Because::NewDefinitions),
        _ => Ok(()),
    }
}

/// The second wait: until the writer shows every commit that the complete answer may contain.
pub(crate) async fn confirm(
    worker: &Worker,
    client: &Client,
    server: &Server,
    source: &Source,
) -> Result<(), Because> {
    let shown = async { source.shows(ceiling(server, source)?).await };
    match timeout(limits::VISIBLE_WAIT, shown).await.ok().flatten() {
        Some(shown) => check(client, &shown),
        None => {
            replay::skip(worker, (server.node, server.incarnation), limits::LATE_SKIP_MAX_MS);
            Err(Because::NotVisible)
        }
    }
}

/// Keeps a statement off replicas for a while if it was slow there.
#[inline]
pub(crate) fn note_duration(client: &Client, server: &Server, group: &Group, micros: u64) {
    if micros >= limits::FRESH_SLOW_US && witness(client, server).is_some() {
        client.account.remember_heavy(group.fingerprint);
    }
}
