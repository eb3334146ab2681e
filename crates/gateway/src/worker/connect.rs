//! Opens connections to servers, and prepares them for clients.

use std::rc::Rc;

use quorate_core::gateway::SynchronousCommit;
use quorate_core::{NodeId, log_level};
use tokio::time::timeout;

use crate::limits;
use crate::metrics::counters::count;
use crate::net::buffered_socket::Io;
use crate::net::local_socket::LocalStream;
use crate::nodes::stream_header;
use crate::pool::account::Account;
use crate::pool::fence::Fence;
use crate::pool::server::{Gone, Part, ROLE_ID, Server};
use crate::protocol::commit_floor;
use crate::transaction::hidden_warnings;
use crate::worker::catalog_reads::learn_functions;
use crate::worker::connect_privilege;
use crate::worker::thread::Worker;
use crate::world::View;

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
    let pool = account.pool(at.0);
    if worker.now() < pool.fill_from.get() || pool.filling.replace(true) {
        return;
    }
    let (worker, account) = (Rc::clone(worker), Rc::clone(account));
    tokio::task::spawn_local(async move {
        // `PAUSE` waits until no connection is left, and clients of a disabled pool may not use
        // any.
        while !account.paused.get()
            && !account.stopped.get()
            && let Some(place) = pool.spare_place(part, account.spec().min_idle)
        {
            match open(&worker, &account, at, part).await {
                Ok(mut server) => {
                    place.fill(&mut server);
                    account.put(server);
                }
                Err(gone) => {
                    let why = gone.sentence();
                    tracing::debug!(node = %at.0, "cannot open an idle server connection: {why}");
                    if !gone.passes() {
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
    (node, here): (NodeId, bool),
    part: Part,
) -> Result<Box<Server>, Gone> {
    let dials = worker.dials(node);
    let making = async {
        let mut server = log_in(worker, account, (node, here), part, None).await?;
        let floor = account.spec().floor;
        if part != Part::Replica && below_floor(&mut server, floor).await? {
            // Resetting a setting returns it to the startup packet's value, so this value must be
            // high enough.
            tracing::info!(
                user = %account.user, database = %account.database,
                "this role or database has synchronous_commit below \
                 gateway.synchronous_commit_floor; the gateway raises the setting to {}",
                floor.as_str()
            );
            drop(server);
            server = log_in(worker, account, (node, here), part, Some(floor)).await?;
        }
        Ok::<_, Gone>(server)
    };
    let opening = async {
        let turn = dials.acquire().await;
        count(&account.counters.opened);
        let late = |what| Gone::Lost(format!("{node} did not {what} in time"));
        let opened = timeout(limits::OPEN_WAIT, making).await;
        let mut server = opened.map_err(|_| late("answer"))??;
        drop(turn);
        let knows =
            timeout(limits::CATALOG_WAIT, ensure_functions_known(worker, account, &mut server));
        knows.await.map_err(|_| late("list the functions of the database"))??;
        Ok(server)
    };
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
    let serves = |view: &View| match part {
        Part::Writer(term) => view.writer.is_some_and(|w| w.term == term),
        Part::Replica => view.replicas.iter().any(|r| r.node == node),
    };
    let mut changes = worker.world.changes();
    while serves(&worker.world.view()) {
        if changes.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// Whether the role or the database sets `synchronous_commit` below the floor.
async fn below_floor(server: &mut Server, floor: SynchronousCommit) -> Result<bool, Gone> {
    if floor == SynchronousCommit::Off {
        return Ok(false);
    }
    let answer = server.ask(b"SELECT pg_catalog.current_setting('synchronous_commit')").await?;
    Ok(answer.column(0, 0).is_some_and(|value| commit_floor::is_below(value, floor)))
}

async fn log_in(
    worker: &Rc<Worker>,
    account: &Rc<Account>,
    (node, here): (NodeId, bool),
    part: Part,
    raised: Option<SynchronousCommit>,
) -> Result<Box<Server>, Gone> {
    // The connection counts as opened before its first query: if a setting changes during the
    // login, the connection is replaced, too.
    let began = worker.now();
    let startup = account.startup(part == Part::Replica, raised);
    let (io, fence) = if here {
        let local =
            worker.world.local().ok_or(Gone::Lost("there is no PostgreSQL on this node".into()))?;
        let Some(fence) = Fence::as_meant(&local, part) else {
            return Err(Gone::Lost(format!("{node} answers no clients now")));
        };
        (Io::Local(LocalStream::connect(&local.socket).await?), Some(fence))
    } else {
        let mut far = worker.world.dial(node).await.map_err(Gone::Lost)?;
        let frame = stream_header::session(part);
        tokio::io::AsyncWriteExt::write_all(&mut far, &frame).await?;
        (Io::Far(far), None)
    };
    let mut server = Box::new(Server::open(io, (node, part, fence), &startup, here, began).await?);
    worker.follow(&server);
    match part {
        Part::Writer(_) => {
            account.set_reported(&server);
            let level = "pg_catalog.current_setting('client_min_messages')";
            let logged = "pg_catalog.current_setting('log_min_messages')";
            let level =
                server.ask(format!("SELECT {level}, {ROLE_ID}, {logged}").as_bytes()).await?;
            let logged = level.column(0, 2).unwrap_or_default();
            if log_level::hides_warnings(log_level::NAME.as_bytes(), logged)
                && !worker.view().older_writer
            {
                let why = "the writer has yet to reset a log_min_messages above warning";
                return Err(Gone::Lost(why.to_owned()));
            }
            server.quiet = level.column(0, 0).is_some_and(hidden_warnings::hides);
            if let Some(role) = level.column(0, 1) {
                connect_privilege::learn_role(worker, account, role);
            }
        }
        Part::Replica => {
            let sql = format!(
                "SELECT (1000000 * extract(epoch FROM \
                 pg_catalog.pg_postmaster_start_time()))::bigint, {ROLE_ID}"
            );
            let answer = server.ask_catalog(sql.as_bytes()).await?;
            if answer.column(0, 1).is_some_and(|role| !account.rights.is_of(role)) {
                let why = format!(
                    "{node} still has a former role with the client's user name because of \
                     replication lag"
                );
                return Err(Gone::Lost(why));
            }
            let text = answer.column(0, 0).and_then(|v| std::str::from_utf8(v).ok());
            server.incarnation = text.and_then(|v| v.parse().ok()).unwrap_or(0);
        }
    }
    Ok(server)
}

/// Makes sure that the functions of the database are known. Reading them may take long if there are
/// very many tables, so one connection reads them while others wait.
async fn ensure_functions_known(
    worker: &Worker,
    account: &Account,
    server: &mut Server,
) -> Result<(), Gone> {
    let lacks = || account.lacks_functions(worker.now(), limits::FUNCTIONS_AGE_MS);
    if !lacks() {
        return Ok(());
    }
    let _reading = account.reading.lock().await;
    if lacks() {
        let now = (worker.now(), limits::FUNCTIONS_AGE_MS);
        learn_functions(worker, account, server, now).await?;
    }
    Ok(())
}
