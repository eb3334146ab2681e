//! Answers the other groups, and a cluster that wants to join.

use std::net::SocketAddr;
use std::sync::Arc;

use quorate_core::shards::COORDINATOR;
use quorate_core::state::State;
use quorate_link::{LinkStream, Token};
use quorate_sql::Error;
use tokio::io::DuplexStream;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use crate::call::{Ask, Call, Pulse, grant, read, silent, write};
use crate::context::{Context, links, refused};
use crate::limits::{RELAY_BYTES, SILENCE_MAX, STREAMS_MAX};
use crate::relay::{HELD, is_apart};
use crate::{commands, join, moves, point};

/// Gives the gateway a client whose role another group has authenticated.
pub type Admit = Box<dyn FnOnce(DuplexStream, SocketAddr) + Send>;

static STREAMS: Semaphore = Semaphore::const_new(STREAMS_MAX);

/// Answers a call. Returns soon: only a group gets a task of its own.
pub async fn serve(
    context: Arc<Context>,
    Call { key, shards: ask }: Call,
    mut stream: LinkStream,
    admit: Admit,
) {
    let Ok(hash) = key.0.parse::<Token>().map(|token| token.secret_hash()) else { return };
    let served = match (caller(&context.state(), &hash), &ask) {
        (_, Ask::Writer | Ask::Inspect { .. } | Ask::Join { .. }) => {
            Box::pin(join::answer(&context, &hash, ask, &mut stream)).await
        }
        (None, _) => Err(refused("it does not know this cluster as a group")),
        (Some(_), _) => {
            let Ok(permit) = STREAMS.try_acquire() else { return };
            tokio::spawn(async move {
                let _permit = permit;
                let served = Box::pin(answer(&context, &hash, ask, &mut stream, admit)).await;
                end(stream, served).await;
            });
            return;
        }
    };
    end(stream, served).await;
}

async fn end(mut stream: LinkStream, served: Result<(), Error>) {
    if let Err(why) = served {
        let _gone = write(&mut stream, &Err::<(), _>(why.to_string())).await;
    }
}

/// The group whose key has this hash.
fn caller(state: &State, hash: &str) -> Option<String> {
    let mut groups = state.shards.as_ref()?.roster.groups.iter();
    groups.find(|(_, group)| group.key_hash == hash).map(|(name, _)| name.clone())
}

async fn answer(
    context: &Context,
    hash: &str,
    ask: Ask,
    stream: &mut LinkStream,
    admit: Admit,
) -> Result<(), Error> {
    let is_coordinator = caller(&context.state(), hash).is_some_and(|name| name == COORDINATOR);
    match ask {
        Ask::Line => send_pulses(context, hash, stream).await,
        Ask::Sql { line: connection } => session(context, connection, stream, admit).await,
        _ if !context.writes() => Err(refused("it has no writer now")),
        Ask::Facts => grant(stream, commands::facts(context).await?).await,
        Ask::Point { name, id } if is_coordinator => {
            point::take_part(context, (&name, &id), stream).await
        }
        Ask::Resume { is_last } if is_coordinator => {
            point::release(context, is_last).await?;
            grant(stream, ()).await
        }
        _ => Err(refused("only the coordinator may ask that")),
    }
}

/// Sends pulses while the caller asks. The sessions of a silent caller end, which frees their locks.
async fn send_pulses(context: &Context, hash: &str, stream: &mut LinkStream) -> Result<(), Error> {
    let (_alive, life) = watch::channel(());
    let number = {
        let mut memory = context.memory();
        memory.callers.retain(|_, life| life.has_changed().is_ok());
        memory.last_caller += 1;
        let number = memory.last_caller;
        memory.callers.insert(number, life);
        number
    };
    grant(stream, number).await?;
    loop {
        let version: u64 = timeout(SILENCE_MAX, read(stream)).await.map_err(silent)??;
        let state = context.state();
        let roster =
            state.shards.as_ref().filter(|it| it.is_coordinator() && it.roster.version > version);
        let pulse = Pulse {
            links: context.writes().then(|| links(&state)),
            roster: roster.map(|it| it.roster.clone()),
        };
        grant(stream, pulse).await?;
        // Only now, so that a removed worker gets the roster without itself.
        if caller(&state, hash).is_none() {
            return Ok(());
        }
    }
}

async fn session(
    context: &Context,
    connection: u64,
    stream: &mut LinkStream,
    admit: Admit,
) -> Result<(), Error> {
    if is_apart(&context.state()) {
        return Err(refused(HELD));
    }
    let life = context
        .memory()
        .callers
        .get(&connection)
        .cloned()
        .filter(|life| life.has_changed().is_ok());
    let (mut life, address) =
        life.zip(stream.remote()).ok_or_else(|| refused("the connection was interrupted"))?;
    grant(stream, ()).await?;
    stream.allow_slow_reader();
    let (near, far) = tokio::io::duplex(RELAY_BYTES);
    admit(far, address);
    tokio::select! {
        () = moves::carry(&context.node, stream, near) => {}
        _ = life.changed() => {}
        () = context.node.state_is(is_apart) => {}
    }
    Ok(())
}
