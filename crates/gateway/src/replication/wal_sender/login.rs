//! Opens replication connections to the local server.

use std::io;
use std::path::Path;

use bytes::{BufMut, BytesMut};
use quorate_core::gateway::SynchronousCommit;
use quorate_wire::backend::{ERROR, READY};
use quorate_wire::frame::{self, Message, put};
use quorate_wire::{FirstPacket, startup};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use super::commands::{Answer, READ_SETTING, put_query};
use crate::limits;
use crate::protocol::commit_floor;

/// Opens a connection; returns it with the server's messages so far. Logical ones have a `floor`
/// for `synchronous_commit`. They must begin at or above it, because a RESET returns to the value
/// of the beginning.
pub(super) async fn open(
    socket: &Path,
    packet: &[u8],
    floor: Option<SynchronousCommit>,
) -> io::Result<(UnixStream, BytesMut)> {
    let mut server = connected(socket, packet).await?;
    let mut greeting = BytesMut::new();
    let Some(floor) = floor else { return Ok((server, greeting)) };
    if !greeted(&mut server, &mut greeting).await? {
        return Ok((server, greeting));
    }
    let value = ask(&mut server, READ_SETTING).await?.value;
    if !value.is_some_and(|value| commit_floor::is_below(&value, floor)) {
        return Ok((server, greeting));
    }
    let Ok(Some((FirstPacket::Startup(mut startup), _))) = startup::parse(packet) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    tracing::info!(
        "a replication client has synchronous_commit below gateway.synchronous_commit_floor; \
         the gateway raises the setting to {}",
        floor.as_str()
    );
    startup.set("synchronous_commit", floor.as_str());
    drop(server);
    let mut server = connected(socket, &startup.encode()).await?;
    greeting.clear();
    greeted(&mut server, &mut greeting).await?;
    Ok((server, greeting))
}

async fn connected(socket: &Path, packet: &[u8]) -> io::Result<UnixStream> {
    let mut server = UnixStream::connect(socket).await?;
    server.write_all(packet).await?;
    Ok(server)
}

/// Reads the server's answer to a login; returns whether the login succeeded.
async fn greeted(server: &mut UnixStream, greeting: &mut BytesMut) -> io::Result<bool> {
    let mut buf = BytesMut::new();
    loop {
        let message = next(server, &mut buf).await?;
        put(greeting, message.tag, |out| out.put_slice(&message.body));
        if matches!(message.tag, ERROR | READY) {
            greeting.put_slice(&buf);
            return Ok(message.tag == READY);
        }
    }
}

async fn ask(server: &mut UnixStream, sql: &str) -> io::Result<Answer> {
    let mut out = BytesMut::new();
    put_query(&mut out, sql);
    server.write_all(&out).await?;
    let (mut buf, mut answer) = (BytesMut::new(), Answer::default());
    loop {
        let message = next(server, &mut buf).await?;
        if message.tag == READY {
            return Ok(answer);
        }
        answer.note(&message);
    }
}

async fn next(server: &mut UnixStream, buf: &mut BytesMut) -> io::Result<Message> {
    loop {
        if let Some(message) = frame::take(buf, limits::GREETING_MAX).map_err(io::Error::other)? {
            return Ok(message);
        }
        if server.read_buf(buf).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}
