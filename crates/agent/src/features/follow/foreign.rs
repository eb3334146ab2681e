//! A PostgreSQL that Quorate does not run, as the source of a cluster that follows.

use std::io;

use bytes::BytesMut;
use quorate_core::backup::Lineage;
use quorate_core::{Lsn, Report, TimelineId, report};
use quorate_replication::{BoxFuture, BoxStream, Target};
use quorate_wire::backend::{self, ERROR, Fields};
use quorate_wire::{Event, FirstPacket, Splitter, Startup, frame, startup};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::limits::{STANDBY_STREAM, TUNNEL_BYTES};
use super::login::{Login, Session};
use crate::wal::feed::Answer;

/// The SQLSTATE of "requested WAL segment has already been removed".
const UNDEFINED_FILE: &str = "58P01";

/// A server that has answered.
pub struct Found {
    /// Its `host:port`.
    pub host: String,
    /// Its system identifier.
    pub system_id: u64,
    /// Its timeline.
    pub timeline: TimelineId,
    /// The end of its WAL.
    pub end: Lsn,
    /// Whether it is in recovery.
    pub is_standby: bool,
    /// The session for replication.
    pub session: Session,
}

fn ask_all(login: &Login) -> JoinSet<(String, io::Result<Found>)> {
    let ask = |host: &String| {
        let (login, host) = (login.clone(), host.clone());
        async move { (host.clone(), identify(&login, host).await) }
    };
    login.hosts.iter().map(ask).collect()
}

/// Asks each host for its state.
pub async fn survey(login: &Login) -> Vec<(String, io::Result<Found>)> {
    let mut all = ask_all(login).join_all().await;
    all.sort_by(|a, b| a.0.cmp(&b.0));
    all
}

async fn identify(login: &Login, host: String) -> io::Result<Found> {
    let mut session = login.open(&host, true).await?;
    let row = session.rows("IDENTIFY_SYSTEM").await?.pop().unwrap_or_default();
    let read =
        || Some((row.first()?.parse().ok()?, row.get(1)?.parse().ok()?, row.get(2)?.parse().ok()?));
    let (system_id, timeline, end) =
        read().ok_or_else(|| io::Error::other("the server does not identify itself"))?;
    let is_standby = session.reported("in_hot_standby") == Some("on");
    Ok(Found { host, system_id, timeline: TimelineId(timeline), end, is_standby, session })
}

/// The first primary of this database that answers, or else its most advanced standby.
///
/// # Errors
/// What each host has answered instead.
pub async fn best(login: &Login, system_id: Option<u64>) -> Result<Found, String> {
    let (mut asked, mut standbys, mut failures) = (ask_all(login), Vec::new(), Vec::new());
    while let Some(Ok((host, found))) = asked.join_next().await {
        match found {
            Ok(found) if Some(found.system_id) != system_id => {
                failures.push(format!(
                    "{host} has another database (system identifier {})",
                    found.system_id
                ));
            }
            Ok(found) if found.is_standby => standbys.push(found),
            Ok(found) => {
                // A server logs a login that is cut short as an error.
                asked.detach_all();
                return Ok(found);
            }
            Err(error) => failures.push(format!("{host}: {error}")),
        }
    }
    failures.sort();
    standbys
        .into_iter()
        .max_by_key(|found| (found.timeline, found.end))
        .ok_or_else(|| failures.join("; "))
}

/// Checks the local WAL against the server's history (R4), and opens a tunnel for the walreceiver.
/// `gone` is called if the server no longer has the requested WAL.
pub(super) async fn stream(
    login: &Login,
    system_id: Option<u64>,
    own: &Report,
    gone: impl Fn() + Send + Sync + 'static,
) -> Result<(Answer, BoxStream), String> {
    let Found { host, timeline, end, is_standby, mut session, .. } = best(login, system_id).await?;
    if is_standby && (timeline, end) <= (own.owner(), own.lsn) {
        return Err("no server there is a primary now".to_owned());
    }
    if (timeline, end) < (own.owner(), own.lsn) {
        return Err(format!("{host} has less WAL than this node"));
    }
    let mut history = String::new();
    if timeline.0 > 1 {
        let rows = session.rows(&format!("TIMELINE_HISTORY {timeline}")).await;
        history
            .extend(rows.map_err(|e| format!("{host}: {e}"))?.pop().and_then(|mut row| row.pop()));
    }
    let Lineage { forks, .. } = Lineage::parse(timeline, &history)?;
    let answer = match report::on_history(own, timeline, &forks) {
        Ok(()) => Answer::Welcome {
            seam: None,
            timelines: forks.iter().map(|fork| fork.0).chain([timeline]).collect(),
        },
        Err(_) if is_standby => return Err(format!("the standby {host} has another history")),
        Err(fork) => Answer::Diverged { fork, seam: None, ahead: false },
    };
    let (near, mut far) = tokio::io::duplex(TUNNEL_BYTES);
    tokio::spawn(async move {
        read_startup(&mut far).await?;
        match is_standby {
            true => timeout(STANDBY_STREAM, bridge(far, session, || ())).await?,
            false => bridge(far, session, gone).await,
        }
    });
    Ok((answer, Box::new(near)))
}

/// Connects `pg_basebackup` to one server.
pub(super) struct Copy {
    pub(super) login: Login,
    pub(super) host: String,
}

impl Target for Copy {
    fn open(&self) -> BoxFuture<'_, io::Result<BoxStream>> {
        let (login, host) = (self.login.clone(), self.host.clone());
        let (near, mut far) = tokio::io::duplex(TUNNEL_BYTES);
        tokio::spawn(async move {
            let replicates = read_startup(&mut far).await?.get("replication").is_some();
            match login.open(&host, replicates).await {
                Ok(session) => bridge(far, session, || ()).await,
                Err(error) => far.write_all(&failure(&format!("{host}: {error}"))).await,
            }
        });
        Box::pin(async { Ok(Box::new(near) as BoxStream) })
    }
}

/// A tunnel that answers a login with an error.
pub(super) fn refusal(why: &str) -> BoxStream {
    Box::new(tokio::io::join(io::Cursor::new(failure(why)), tokio::io::sink()))
}

fn failure(why: &str) -> BytesMut {
    backend::Report::fatal("08001", why).encode()
}

async fn read_startup(client: &mut DuplexStream) -> io::Result<Startup> {
    let mut bytes = BytesMut::new();
    loop {
        match startup::parse(&bytes).map_err(io::Error::other)? {
            Some((FirstPacket::Startup(startup), _)) => return Ok(startup),
            None if client.read_buf(&mut bytes).await? > 0 => {}
            Some(_) | None => return Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}

/// Greets the client as the server did, and passes all bytes until either side ends.
async fn bridge(client: DuplexStream, mut session: Session, gone: impl Fn()) -> io::Result<()> {
    let (mut from_client, mut to_client) = tokio::io::split(client);
    let (mut from_server, mut to_server) = tokio::io::split(session.take_io());
    let mut chunk = BytesMut::with_capacity(TUNNEL_BYTES);
    for message in &session.greeting {
        frame::put(&mut chunk, message.tag, |out| out.extend_from_slice(&message.body));
    }
    chunk.extend_from_slice(&session.unread);
    let down = async move {
        let mut splitter = Splitter::new();
        while !chunk.is_empty() {
            let mut rest = &chunk[..];
            loop {
                let step = splitter.step(rest, |tag| if tag == ERROR { TUNNEL_BYTES } else { 0 });
                let step = step.map_err(io::Error::other)?;
                rest = &rest[step.used..];
                match step.event {
                    None => break,
                    Some(Event::End(part))
                        if part.tag == ERROR
                            && Fields::parse(part.seen)
                                .is_ok_and(|e| e.code() == UNDEFINED_FILE) =>
                    {
                        gone()
                    }
                    Some(_) => {}
                }
            }
            to_client.write_all(&chunk).await?;
            chunk.clear();
            from_server.read_buf(&mut chunk).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = down => ended,
        ended = tokio::io::copy(&mut from_client, &mut to_server) => ended.map(drop),
    }
}
