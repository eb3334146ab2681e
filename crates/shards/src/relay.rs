//! Carries the sessions of the local Citus to the other groups.
//!
//! Citus rolls back each prepared transaction of its group for which it has no commit record. A
//! former writer lacks its successor's records, so nothing of it may leave after its lease (rule R24).

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use quorate_agent::database::Part;
use quorate_agent::node::records::{Job, RecordWork, keep_running};
use quorate_agent::term::visible_commits::VisibleCommits;
use quorate_core::Term;
use quorate_core::state::State;
use quorate_link::clock;
use quorate_postgres::{Status, group_sockets};
use quorate_replication::CommitWatch;
use quorate_replication::{BoxStream, Gate};
use quorate_sql::Error;
use quorate_wire::backend::Report;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::call::{Ask, call_group, silent};
use crate::context::{Context, Life, refused};
use crate::limits::{GROUP_WAIT, LOOK_EVERY, PULSE_EVERY, RELAY_BYTES, SILENCE_MAX};

/// The refusal of a group that was restored.
pub(crate) const HELD: &str = "a restored group waits for `quorate shards resume`";

/// Runs until the process ends.
pub(crate) async fn run(context: Arc<Context>) {
    keep_running(Arc::clone(&context.node), Relays(context), Arc::default()).await;
}

/// Whether a cluster exchanges no SQL with other groups.
pub(crate) fn is_apart(state: &State) -> bool {
    state.shards.as_ref().is_none_or(|it| it.is_held)
}

struct Relays(Arc<Context>);

impl RecordWork for Relays {
    /// The name of a group.
    type Key = String;
    type Plan = ();
    /// Its sessions, which outlive a failure of the socket.
    type Memory = JoinSet<()>;
    const RETRY: Duration = LOOK_EVERY;

    fn plans(&self) -> BTreeMap<String, ()> {
        let state = self.0.state();
        let groups = state.shards.iter().flat_map(|it| it.roster.groups.keys());
        groups.map(|name| (name.clone(), ())).collect()
    }

    async fn attempt(&self, group: &String, (): &(), job: &Job<JoinSet<()>>) -> Result<(), Error> {
        while self.0.database.status().is_none() {
            sleep(PULSE_EVERY).await;
        }
        let Err(error) = accept(&self.0, group, job).await;
        tracing::warn!(group, %error, "Citus cannot reach a group through this node: trying again");
        Err(error)
    }
}

async fn accept(context: &Arc<Context>, group: &str, job: &Job<JoinSet<()>>) -> Result<!, Error> {
    let socket = group_sockets::listen(&context.database.options, group)
        .map_err(quorate_agent::shared::progress::failed)?;
    let socket = UnixListener::from_std(socket).map_err(refused)?;
    loop {
        let (mut citus, _) = socket.accept().await.map_err(refused)?;
        let mut sessions = job.memory();
        while sessions.try_join_next().is_some() {}
        let context = Arc::clone(context);
        let group = group.to_owned();
        sessions.spawn(async move {
            if let Err(why) = Box::pin(session(&context, &group, &mut citus)).await {
                let _gone = timeout(
                    SILENCE_MAX,
                    reject(citus, format!("Quorate cannot reach group {group}: {why}")),
                )
                .await;
            }
        });
    }
}

async fn reject(mut citus: UnixStream, why: String) -> io::Result<u64> {
    citus.write_all(&Report::fatal("08001", why).encode()).await?;
    citus.shutdown().await?;
    // Unread bytes would reset the connection, and libpq would lose the reason.
    tokio::io::copy(&mut citus, &mut tokio::io::sink()).await
}

/// Fails only before the session has begun.
async fn session(context: &Context, group: &str, citus: &mut UnixStream) -> Result<(), Error> {
    let (gate, term) = permit(context, citus)?;
    let (far, life) = connect(context, group).await?;
    let (mut from_citus, mut to_citus) = citus.split();
    let (mut from_far, mut to_far) = tokio::io::split(far);
    let is_writer = std::ptr::eq(gate, &*context.node.parts.gate);
    let commits = is_writer.then(|| VisibleCommits::of(&context.node)).flatten();
    let statements = async {
        let mut chunk = Vec::with_capacity(RELAY_BYTES);
        while from_citus.read_buf(&mut chunk).await? > 0 && gate.passed(term, clock::now).await {
            // A `COMMIT PREPARED` must not follow a commit here that can still be lost.
            if let Some(commits) = &commits
                && !commits.passed().await
            {
                break;
            }
            to_far.write_all(&chunk).await?;
            to_far.flush().await?;
            chunk.clear();
        }
        io::Result::Ok(())
    };
    tokio::select! {
        _ = statements => {}
        _ = tokio::io::copy(&mut from_far, &mut to_citus) => {}
        Some(_) = async { life?.changed().await.err() } => {}
        () = gate.over(term) => {}
        () = context.node.state_is(is_apart) => {}
    }
    Ok(())
}

/// The gate and the term within which a caller may send. A standby runs no recovery, and only reads.
fn permit<'a>(context: &'a Context, citus: &UnixStream) -> Result<(&'a Gate, Term), Error> {
    let parts = &context.node.parts;
    let database = &context.database;
    let caller = citus.peer_cred().ok().and_then(|it| it.pid());
    let server = database.server.status().borrow().clone();
    if !matches!((caller, server), (Some(caller), Status::Running { pid }) if group_sockets::is_child(caller, pid))
    {
        return Err(refused("only the node's own PostgreSQL may use this socket"));
    }
    let state = context.state();
    if is_apart(&state) {
        return Err(refused(HELD));
    }
    let is_standby =
        database.config.part() == Part::Standby && state.authority.writer != Some(parts.me);
    let gate = if is_standby { &parts.reads } else { &parts.gate };
    Ok((gate, gate.term().ok_or_else(|| refused("this node serves no clients now: try again"))?))
}

async fn connect(context: &Context, group: &str) -> Result<(BoxStream, Option<Life>), Error> {
    // In the gateway, Citus could queue behind the clients that wait for it.
    if context.record()?.group == group {
        return Ok((
            Box::new(
                UnixStream::connect(context.database.options.socket()).await.map_err(refused)?,
            ),
            None,
        ));
    }
    let deadline = Instant::now() + GROUP_WAIT;
    loop {
        let attempt = async {
            let (link, connection) = context.best(group).map_err(refused)?;
            let ((), stream) =
                call_group(context, (group, &link), Ask::Sql { line: connection.number }).await?;
            stream.allow_slow_reader();
            Ok((Box::new(stream) as BoxStream, Some(connection.life)))
        };
        match timeout(SILENCE_MAX, attempt).await.map_err(silent).and_then(|opened| opened) {
            Err(Error::Refused(why)) if why != HELD && Instant::now() < deadline => {
                sleep(PULSE_EVERY / 4).await
            }
            outcome => return outcome,
        }
    }
}
