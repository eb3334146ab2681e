//! The standby's end of a WAL tunnel: a unix socket that looks like a PostgreSQL server to the
//! local walreceiver, and connects it to the present target.
//!
//! Without a target, the socket holds connections open. PostgreSQL then waits instead of failing
//! and retrying, and is connected as soon as a target is set.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt, fchown, lchown};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use quorate_core::{Lsn, TimelineId};
use quorate_wire::Splitter;
use quorate_wire::backend::COPY_DATA;
use quorate_wire::frame::HEADER;
use quorate_wire::replication::StatusUpdate;
use rustix::fs::{Mode, OFlags};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{UnixListener, UnixSocket, UnixStream};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, sleep_until};

use crate::feedback::Feedback;
use crate::prefetch::{Prefetched, query};
use crate::stream::{BoxFuture, BoxStream};
use crate::{Ceiling, Error, LocalSocket, limits};

/// Opens tunnels to one writer in one term.
pub trait Target: Send + Sync {
    /// Opens one tunnel. Dropping the future gives up.
    fn open(&self) -> BoxFuture<'_, io::Result<BoxStream>>;

    /// Called when the local walreceiver asks for the WAL of this timeline from this position on.
    /// The request is passed on afterwards, unless an error ends the tunnel.
    fn asked(&self, _timeline: TimelineId, _from: Lsn) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Where that stream may begin instead, because the local segment file has the WAL before it.
    fn stream_start(&self, _timeline: TimelineId, from: Lsn) -> BoxFuture<'_, Lsn> {
        Box::pin(std::future::ready(from))
    }

    /// The timeline that the target writes, if the open tunnel leads a walreceiver to a writer.
    fn writers_timeline(&self) -> Option<TimelineId> {
        None
    }

    /// Runs while a tunnel is open, and is dropped with it.
    fn beside(&self) -> BoxFuture<'_, !> {
        Box::pin(std::future::pending())
    }

    /// Whether commits may wait for WAL that the local standby has written, but not flushed.
    fn awaits_writes(&self) -> bool {
        true
    }

    /// Counts the WAL that passes, if the client is a walreceiver.
    fn ceiling(&self) -> Option<&Ceiling> {
        None
    }
}

/// Where the socket is and whose it is.
#[derive(Debug, Clone)]
pub struct RelayOptions {
    /// Directory of the socket, made when missing; `host=` of `primary_conninfo`.
    pub dir: PathBuf,
    /// Owner of directory and socket: the user that PostgreSQL runs as, and its group.
    pub owner: Option<(u32, u32)>,
}

/// Name of the socket file: port 5432.
const SOCKET_NAME: &str = ".s.PGSQL.5432";

/// The socket. Dropping it drops every connection.
#[derive(Debug)]
pub struct RelaySocket {
    path: PathBuf,
    aim: watch::Sender<Aim>,
    live: watch::Sender<usize>,
    held: watch::Sender<usize>,
    accepting: JoinHandle<()>,
}

/// The present target. Tunnels of an older generation end.
#[derive(Clone, Default)]
struct Aim {
    generation: u64,
    target: Option<Arc<dyn Target>>,
}

impl std::fmt::Debug for Aim {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let target = self.target.is_some();
        f.debug_struct("Aim")
            .field("generation", &self.generation)
            .field("target", &target)
            .finish()
    }
}

impl RelaySocket {
    /// Makes the socket and starts to hold connections. Must run inside a tokio runtime.
    pub fn bind(options: &RelayOptions) -> Result<Self, Error> {
        let doing = "creating the socket that the local walreceiver connects to";
        let (listener, path) = listen(options).map_err(Error::io(doing))?;
        let aim = watch::Sender::new(Aim::default());
        let (live, held) = (watch::Sender::new(0), watch::Sender::new(0));
        let counts = (live.clone(), held.clone());
        let accepting = tokio::spawn(accept(listener, aim.subscribe(), counts));
        Ok(Self { path, aim, live, held, accepting })
    }

    /// The socket file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Connects to this target from now on. Tunnels to the old one are dropped without waiting, and
    /// held connections are bridged at once. `None` holds all connections.
    ///
    /// Setting the same target again drops its tunnels, too.
    pub fn set_target(&self, target: Option<Arc<dyn Target>>) {
        self.aim.send_modify(|aim| *aim = Aim { generation: aim.generation + 1, target });
    }

    /// Drops all tunnels. New connections open new ones to the same target.
    pub fn renew(&self) {
        self.aim.send_modify(|aim| aim.generation += 1);
    }

    /// Drops all tunnels and holds new connections. When it returns, no earlier tunnel is left:
    /// nothing more reaches the old writer from this node, or this node from it (R3).
    pub async fn close(&self) {
        self.set_target(None);
        let mut live = self.live.subscribe();
        // The sender is a field of self: the channel is never closed.
        let _ = live.wait_for(|&n| n == 0).await;
    }

    /// Number of tunnels that are open or being opened; held connections are not counted.
    pub fn live(&self) -> watch::Receiver<usize> {
        self.live.subscribe()
    }

    /// Whether there is a target, but no connection.
    pub fn is_unused(&self) -> bool {
        self.aim.borrow().target.is_some() && *self.live.borrow() == 0 && *self.held.borrow() == 0
    }

    /// Whether a connection waits for a target.
    pub fn holds(&self) -> bool {
        *self.held.borrow() > 0
    }
}

impl Drop for RelaySocket {
    fn drop(&mut self) {
        // The connections' tasks belong to the accepting task and end with it.
        self.accepting.abort();
        let _ = std::fs::remove_file(&self.path);
    }
}

/// Creates the directory and the socket. Follows no symbolic link: this process may be root, and
/// PostgreSQL's user owns the parent directory.
fn listen(options: &RelayOptions) -> io::Result<(UnixListener, PathBuf)> {
    let dir = &options.dir;
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let flags = (OFlags::NOFOLLOW | OFlags::DIRECTORY).bits().cast_signed();
    let opened = OpenOptions::new().read(true).custom_flags(flags).open(dir)?;
    opened.set_permissions(std::fs::Permissions::from_mode(0o700))?;
    let path = dir.join(SOCKET_NAME);
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let socket = UnixSocket::new_stream()?;
    // Linux makes the file with the mode that its socket has.
    rustix::fs::fchmod(&socket, Mode::RWXU)?;
    socket.bind(&path)?;
    let listener = socket.listen(limits::RELAY_BACKLOG)?;
    if let Some((uid, gid)) = options.owner {
        lchown(&path, Some(uid), Some(gid))?;
        fchown(&opened, Some(uid), Some(gid))?;
    }
    Ok((listener, path))
}

/// Counts of tunnels, and of connections that are held.
type Counts = (watch::Sender<usize>, watch::Sender<usize>);

async fn accept(listener: UnixListener, aim: watch::Receiver<Aim>, counts: Counts) {
    let mut connections = JoinSet::new();
    let rest = Arc::new(Rest::default());
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((client, _)) if connections.len() < limits::RELAY_CONNECTIONS_MAX => {
                    connections.spawn(relay(client, aim.clone(), counts.clone(), Arc::clone(&rest)));
                }
                Ok(_) => tracing::warn!("too many connections on the replication socket"),
                Err(error) => {
                    tracing::warn!(%error, "cannot accept connections on the replication socket");
                    sleep(limits::ACCEPT_RETRY_DELAY).await;
                }
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

/// One connection: held until there is a target, then bridged until either side or the aim ends it.
async fn relay(
    mut client: UnixStream,
    mut aim: watch::Receiver<Aim>,
    (live, held): Counts,
    rest: Arc<Rest>,
) {
    let mut early = Vec::new();
    loop {
        let Aim { generation, target } = aim.borrow_and_update().clone();
        let Some(target) = target else {
            let _held = Live::new(&held);
            tokio::select! {
                _ = aim.changed() => continue,
                () = left(&mut client, &mut early) => return,
            }
        };
        if let Some(until) = rest.until(generation) {
            tokio::select! {
                () = sleep_until(until) => {}
                () = changed(&mut aim, generation) => {}
                () = left(&mut client, &mut early) => return,
            }
            continue;
        }
        let counted = Live::new(&live);
        // Biased, and counted before: once `close` has seen no tunnel, none comes to life.
        let opened = tokio::select! {
            biased;
            () = changed(&mut aim, generation) => continue,
            opened = target.open() => opened,
            () = left(&mut client, &mut early) => return,
        };
        match opened {
            Ok(tunnel) => {
                let opened = Instant::now();
                tokio::select! {
                    biased;
                    () = changed(&mut aim, generation) => {}
                    () = bridge(client, &early, tunnel, &*target) => {
                        rest.ended(generation, opened);
                    }
                    never = target.beside() => never,
                }
                return;
            }
            Err(error) => {
                tracing::debug!(%error, "cannot open a WAL tunnel yet");
                drop(counted);
                tokio::select! {
                    () = sleep(limits::TUNNEL_RETRY_DELAY) => {}
                    _ = aim.changed() => {}
                    () = left(&mut client, &mut early) => return,
                }
            }
        }
    }
}

/// PostgreSQL tries again within milliseconds, for ever. After a tunnel that did not live long the
/// next one to the same target waits, so that a lasting refusal costs little and logs little.
#[derive(Default)]
struct Rest(Mutex<Option<(u64, Instant)>>);

impl Rest {
    fn ended(&self, generation: u64, opened: Instant) {
        let quick = opened.elapsed() < limits::TUNNEL_QUICK_END;
        let until = Instant::now() + limits::TUNNEL_RETRY_DELAY;
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) =
            quick.then_some((generation, until));
    }

    fn until(&self, generation: u64) -> Option<Instant> {
        let rest = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        rest.filter(|(of, until)| *of == generation && Instant::now() < *until).map(|(_, at)| at)
    }
}

async fn changed(aim: &mut watch::Receiver<Aim>, generation: u64) {
    // A closed channel means that the socket is gone: that ends tunnels, too.
    let _ = aim.wait_for(|aim| aim.generation != generation).await;
}

/// Resolves when a waiting client disconnects or sends more than `HELD_BYTES_MAX` bytes. The bytes
/// read until then stay in `early`. Cancel safe.
async fn left(client: &mut UnixStream, early: &mut Vec<u8>) {
    loop {
        match client.read_buf(early).await {
            Ok(n) if n > 0 && early.len() <= limits::HELD_BYTES_MAX => {}
            _ => return,
        }
    }
}

/// The way to the client, for the answers of the tunnel and for prefetched ones.
type ToClient<W> = tokio::sync::Mutex<W>;

async fn bridge(mut client: UnixStream, early: &[u8], mut tunnel: BoxStream, target: &dyn Target) {
    let bridged = async {
        let prefetched = match target.writers_timeline() {
            Some(timeline) => Prefetched::log_in(&mut client, early, &mut tunnel, timeline).await?,
            None => {
                tunnel.write_all(early).await?;
                tunnel.flush().await?;
                Prefetched::default()
            }
        };
        let (from_client, to_client) = tokio::io::split(LocalSocket::new(client)?);
        let to_client = ToClient::new(to_client);
        let (from_tunnel, to_tunnel) = tokio::io::split(tunnel);
        tokio::select! {
            passed = pass_requests(from_client, to_tunnel, (prefetched, &to_client), target) => passed,
            passed = pass_wal(from_tunnel, &to_client, target.ceiling()) => passed,
        }
    };
    if let Err(error) = bridged.await {
        tracing::debug!(%error, "a WAL tunnel ended");
    }
}

/// Passes on requests and feedback until the client ends. The target learns of each request first.
async fn pass_requests(
    mut from: impl AsyncRead + Unpin,
    mut tunnel: impl AsyncWrite + Unpin,
    (mut prefetched, to_client): (Prefetched, &ToClient<impl AsyncWrite + Unpin>),
    target: &dyn Target,
) -> io::Result<()> {
    let mut buffer = vec![0; limits::FEEDBACK_CHUNK];
    let mut to = Feedback::new(&mut tunnel);
    // The flush and replay positions of the last report.
    let mut reported = None;
    loop {
        let chunk = tokio::select! {
            biased;
            read = from.read(&mut buffer) => &buffer[..read?],
            () = to.due() => {
                to.pass(&[]).await.map_err(io::Error::other)?;
                continue;
            }
        };
        if chunk.is_empty() {
            return tunnel.shutdown().await;
        }
        if let Some(answer) = prefetched.answer(chunk) {
            let mut client = to_client.lock().await;
            client.write_all(&answer).await?;
            client.flush().await?;
            continue;
        }
        if let Some((timeline, from)) = asked_for(chunk) {
            target.asked(timeline, from).await?;
            let start = target.stream_start(timeline, from).await;
            let later = starting_at(chunk, start).filter(|_| start != from);
            to.pass(later.as_deref().unwrap_or(chunk)).await.map_err(io::Error::other)?;
            continue;
        }
        let Some(report) = single_report(chunk) else {
            to.pass(chunk).await.map_err(io::Error::other)?;
            continue;
        };
        let positions = (report.flush, report.apply);
        let is_only_written =
            reported.replace(positions) == Some(positions) && report.write > report.flush;
        if is_only_written && !report.reply && !target.awaits_writes() {
            to.hold(report);
        } else {
            to.replace(chunk).await.map_err(io::Error::other)?;
        }
    }
}

/// The walreceiver's report, if the chunk has nothing else.
fn single_report(chunk: &[u8]) -> Option<StatusUpdate> {
    let (length, body) = chunk.strip_prefix(&[COPY_DATA])?.split_first_chunk()?;
    if u32::from_be_bytes(*length) as usize != chunk.len() - 1 {
        return None;
    }
    StatusUpdate::parse(body).ok()?
}

/// Copies all bytes until the tunnel ends. The ceiling learns of each piece of WAL before it passes.
async fn pass_wal(
    mut from: impl AsyncRead + Unpin,
    to: &ToClient<impl AsyncWrite + Unpin>,
    ceiling: Option<&Ceiling>,
) -> io::Result<()> {
    let (mut chunk, mut stream) = (vec![0; limits::WAL_CHUNK], Splitter::new());
    loop {
        let n = from.read(&mut chunk).await?;
        let mut to = to.lock().await;
        if n == 0 {
            return to.shutdown().await;
        }
        if let Some(ceiling) = ceiling {
            ceiling.count(&mut stream, &chunk[..n]).map_err(io::Error::other)?;
        }
        to.write_all(&chunk[..n]).await?;
        to.flush().await?;
    }
}

/// The timeline and position that a walreceiver asks for. It waits for the answer to each query, so
/// that a query is a chunk by itself.
fn asked_for(chunk: &[u8]) -> Option<(TimelineId, Lsn)> {
    start_replication(chunk.strip_prefix(b"Q")?.get(4..)?)
}

/// The same request with another position.
fn starting_at(request: &[u8], start: Lsn) -> Option<Bytes> {
    let text = std::str::from_utf8(request.get(HEADER..)?.strip_suffix(b"\0")?).ok()?;
    let (before, timeline) = text.split_once(" TIMELINE ")?;
    let (command, _) = before.rsplit_once(' ')?;
    Some(query(&format!("{command} {start} TIMELINE {timeline}")))
}

/// Timeline and position of a walreceiver's `START_REPLICATION … 0/1800000 TIMELINE n`.
pub(crate) fn start_replication(query: &[u8]) -> Option<(TimelineId, Lsn)> {
    let query = std::str::from_utf8(query.strip_suffix(b"\0")?).ok()?;
    let (before, timeline) = query.strip_prefix("START_REPLICATION ")?.split_once(" TIMELINE ")?;
    let from = before.split_whitespace().next_back()?.parse().ok()?;
    Some((TimelineId(timeline.trim().parse().ok()?), from))
}

/// Counts a tunnel while it exists.
struct Live<'a>(&'a watch::Sender<usize>);

impl<'a> Live<'a> {
    fn new(live: &'a watch::Sender<usize>) -> Self {
        live.send_modify(|n| *n += 1);
        Self(live)
    }
}

impl Drop for Live<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|n| *n -= 1);
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;

    struct Writer {
        awaits_writes: bool,
    }

    impl Target for Writer {
        fn open(&self) -> BoxFuture<'_, io::Result<BoxStream>> {
            Box::pin(std::future::pending())
        }

        fn awaits_writes(&self) -> bool {
            self.awaits_writes
        }
    }

    fn report(write: u64, flush: u64) -> Vec<u8> {
        let mut bytes = BytesMut::new();
        StatusUpdate { write: Lsn(write), flush: Lsn(flush), ..Default::default() }.put(&mut bytes);
        bytes.into()
    }

    #[tokio::test]
    async fn a_flush_replaces_the_report_of_its_write_unless_commits_wait_for_that() {
        let (idle, written, flushed) = (&report(1, 1)[..], &report(2, 1)[..], &report(2, 2)[..]);
        for (awaits_writes, expected) in
            [(true, vec![idle, written, flushed]), (false, vec![idle, flushed])]
        {
            let mut passed = Vec::new();
            let reports = idle.chain(written).chain(flushed);
            pass_requests(
                reports,
                &mut passed,
                (Prefetched::default(), &ToClient::new(tokio::io::sink())),
                &Writer { awaits_writes },
            )
            .await
            .unwrap();
            assert_eq!(passed, expected.concat());
        }
    }

    #[tokio::test]
    async fn a_write_is_reported_although_its_flush_hangs() {
        let (idle, written) = (&report(1, 1)[..], &report(2, 1)[..]);
        let (silence, _walreceiver) = tokio::io::duplex(1);
        let (tunnel, mut writer) = tokio::io::duplex(limits::FEEDBACK_CHUNK);
        let mut passed = vec![0; idle.len() + written.len()];
        let reports = idle.chain(written).chain(silence);
        let answers = (Prefetched::default(), &ToClient::new(tokio::io::sink()));
        tokio::select! {
            _ = pass_requests(reports, tunnel, answers, &Writer { awaits_writes: false }) => {}
            _ = writer.read_exact(&mut passed) => {}
            () = sleep(limits::STARTUP_WAIT) => {}
        }
        assert_eq!(passed, [idle, written].concat());
    }

    #[test]
    fn the_request_of_a_walreceiver_is_understood() {
        let query = |text: &str| [b"Q\0\0\0\0", text.as_bytes(), b"\0"].concat();
        let asked = |text| asked_for(&query(text));
        let from = Lsn(0x180_0000);
        assert_eq!(asked("START_REPLICATION 0/1800000 TIMELINE 3"), Some((TimelineId(3), from)));
        let named = "START_REPLICATION SLOT \"n2\" 0/1800000 TIMELINE 12";
        assert_eq!(asked(named), Some((TimelineId(12), from)));
        for other in ["IDENTIFY_SYSTEM", "TIMELINE_HISTORY 3", "START_REPLICATION 0/1 TIMELINE x"] {
            assert_eq!(asked(other), None);
        }
        assert_eq!(asked_for(b"d START_REPLICATION 0/1 TIMELINE 3\0"), None);
    }
}
