//! The virtual synchronous standby: a replication client of the local writer that receives all
//! WAL, keeps none, and reports the position that the aggregator released.
//!
//! It runs on the writer only, and ends before the server is stopped. A fast shutdown waits until
//! every WAL sender's client has confirmed the end of WAL, which a virtual standby that is fenced
//! or lacks copies never does.

use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;

use bytes::BytesMut;
use quorate_core::Lsn;
use quorate_wire::backend::{COPY_BOTH, COPY_DATA, ERROR, Fields};
use quorate_wire::replication::{FromServer, StatusUpdate, SystemIdentity, XLOG_HEADER};
use quorate_wire::{Event, Splitter};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::local_connection::Connection;
use crate::{Aggregator, Commits, Error, LocalSocket, Quorum, VIRTUAL_STANDBY, limits};

const RECEIVING: &str = "receiving WAL for the virtual standby";

/// The connection state of the virtual standby.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StandbyState {
    /// Connecting to the server.
    Connecting,
    /// Receiving WAL.
    Streaming,
    /// Not connected; it tries again shortly.
    Failed {
        /// One sentence.
        why: String,
    },
}

/// The virtual synchronous standby of the local server.
pub struct VirtualStandby {
    pg_socket: PathBuf,
    user: String,
    aggregator: Arc<Aggregator>,
    commits: Option<Arc<Commits>>,
    state: watch::Sender<StandbyState>,
}

impl VirtualStandby {
    /// A virtual standby for the server behind this socket file, logging in as `user`.
    pub fn new(
        pg_socket: impl Into<PathBuf>,
        user: impl Into<String>,
        aggregator: Arc<Aggregator>,
    ) -> Self {
        let state = watch::Sender::new(StandbyState::Connecting);
        Self { pg_socket: pg_socket.into(), user: user.into(), aggregator, commits: None, state }
    }

    /// The same, but passes all WAL of the term to `commits`.
    pub fn scanning(self, commits: Arc<Commits>) -> Self {
        Self { commits: Some(commits), ..self }
    }

    /// Subscribes to the virtual standby's connection state.
    pub fn state(&self) -> watch::Receiver<StandbyState> {
        self.state.subscribe()
    }

    /// Runs until dropped; a connection that ends is made again.
    pub async fn run(self) {
        loop {
            let why = match self.stream().await {
                Ok(()) => "the local PostgreSQL ended the stream".to_owned(),
                Err(error) => {
                    // The server may have removed the WAL that the scan needs next. Commits must not
                    // wait for that.
                    if let (Error::Server { code, message, .. }, Some(commits)) =
                        (&error, &self.commits)
                        && (code.starts_with("58") || code.starts_with("XX"))
                    {
                        commits.give_up(message);
                    }
                    error_chain(&error)
                }
            };
            let failed = StandbyState::Failed { why };
            if *self.state.borrow() != failed {
                tracing::warn!(state = ?failed, "the virtual standby is not connected; commits wait");
            }
            self.state.send_replace(failed);
            sleep(limits::RECONNECT_DELAY).await;
        }
    }

    async fn stream(&self) -> Result<(), Error> {
        const DOING: &str = "starting the stream of the virtual standby";
        let start = timeout(limits::LOGIN_WAIT, self.start());
        let connection = start.await.map_err(|_| Error::TimedOut { doing: DOING })??;
        tracing::info!("the virtual standby is streaming");
        self.state.send_replace(StandbyState::Streaming);
        self.exchange(connection).await
    }

    async fn start(&self) -> Result<Connection, Error> {
        let mut connection =
            Connection::replication(&self.pg_socket, &self.user, VIRTUAL_STANDBY).await?;
        let row = connection.query_row("IDENTIFY_SYSTEM", "asking for the end of the WAL").await?;
        let SystemIdentity { timeline, flushed, .. } = SystemIdentity::parse(&row)?;
        const DOING: &str = "starting replication for the virtual standby";
        let from = self.first_position(flushed);
        let sql = format!("START_REPLICATION PHYSICAL {from} TIMELINE {timeline}");
        connection.send_query(&sql, DOING).await?;
        match connection.message(DOING).await?.tag {
            COPY_BOTH => {
                // The stream may lack WAL that was flushed before. Without this position, an idle
                // server's last commit would wait for the next one.
                self.aggregator.own_position(flushed);
                self.aggregator.deliver(from, &[]);
                Ok(connection)
            }
            tag => Err(Error::Unexpected { doing: DOING, tag }),
        }
    }

    /// Where the scan of commits continues, or else the end of the WAL.
    fn first_position(&self, flushed: Lsn) -> Lsn {
        let Some(commits) = &self.commits else { return flushed };
        match commits.next_position() {
            Some(next)
                if next <= flushed && flushed.bytes_since(next) <= limits::RESCAN_BYTES_MAX =>
            {
                next
            }
            Some(_) | None => {
                commits.give_up("the virtual standby has missed too much WAL");
                flushed
            }
        }
    }

    /// Reads WAL, and reports each released position at once if a commit may wait for it. While fenced
    /// or withheld, only answers requests, without a position.
    ///
    /// One loop does both: WAL often releases commits by itself, and a second task would have to be
    /// woken for each of them.
    async fn exchange(&self, Connection { stream, mut buf }: Connection) -> Result<(), Error> {
        let mut stream = LocalSocket::new(stream).map_err(Error::io(RECEIVING))?;
        let (mut splitter, mut out) = (Splitter::new(), BytesMut::new());
        let (mut released, mut reported) = (self.aggregator.watch(), Quorum::default());
        let mut repeat = limits::FEEDBACK_REPEAT_MIN;
        let mut timer = pin!(sleep(repeat));
        // Whether the next position waits for the timer.
        let mut is_delayed = false;
        let mut unread = buf.len();
        buf.resize(unread.max(limits::WAL_CHUNK), 0);
        loop {
            let bytes = &buf[..std::mem::take(&mut unread)];
            #[cfg(feature = "sabotage")]
            crate::sabotage::flush_slowly(bytes).await;
            let Some(is_asked) = self.take_all(&mut splitter, bytes)? else { return Ok(()) };
            let quorum = *released.borrow_and_update();
            let quorum = self.within_scan(quorum);
            let quorum = if self.aggregator.is_withheld() { Quorum::default() } else { quorum };
            let repeats = timer.is_elapsed();
            if repeats {
                repeat = (repeat * 2).min(limits::FEEDBACK_REPEAT_MAX);
                timer.as_mut().reset(Instant::now() + repeat);
            }
            is_delayed &= !repeats;
            let is_new = !is_delayed && self.is_news(quorum, reported);
            if is_asked || quorum.write.is_some() && (repeats || is_new) {
                update(&quorum).put(&mut out);
                let doing = "sending a status update to the local PostgreSQL";
                stream.write_all_buf(&mut out).await.map_err(Error::io(doing))?;
                reported = quorum;
                if let Some(delay) = self.aggregator.commit_delay() {
                    timer.as_mut().reset(Instant::now() + delay);
                    is_delayed = true;
                }
            }
            tokio::select! {
                read = stream.read(&mut buf) => {
                    unread = read.map_err(Error::io(RECEIVING))?;
                    if unread == 0 {
                        return Err(Error::Closed { doing: RECEIVING });
                    }
                }
                // An aggregator lives as long as this borrow of it: the channel is never closed.
                _ = released.changed() => {}
                () = &mut timer => {}
            }
        }
    }

    /// Gateways must learn of DDL before anybody can use it. A standby with a WAL sender of its own may
    /// confirm a commit before this stream has brought it.
    fn within_scan(&self, quorum: Quorum) -> Quorum {
        let scanned = self.commits.as_ref().and_then(|commits| commits.next_position());
        let positions = [quorum.write, quorum.flush, quorum.apply];
        let [write, flush, apply] = positions.map(|position| position.min(scanned.or(position)));
        Quorum { write, flush, apply, ..quorum }
    }

    /// Whether a commit may wait for the difference. Each report wakes the WAL sender.
    fn is_news(&self, quorum: Quorum, reported: Quorum) -> bool {
        let awaits_replay = |commits: &Arc<Commits>| commits.awaits_replay_after(reported.apply);
        Quorum { apply: reported.apply, ..quorum } != reported
            || quorum != reported && self.commits.as_ref().is_none_or(awaits_replay)
    }

    /// Handles all bytes that were read. Returns whether the server asks for a status update, or
    /// `None` if it has ended the stream.
    fn take_all(&self, splitter: &mut Splitter, bytes: &[u8]) -> Result<Option<bool>, Error> {
        let see = if self.commits.is_some() { limits::MESSAGE_MAX } else { XLOG_HEADER };
        let (mut rest, mut is_asked) = (bytes, false);
        loop {
            let step = splitter.step(rest, |tag| match tag {
                COPY_DATA => see,
                _ => quorate_wire::limits::NOTICE_MAX,
            })?;
            rest = &rest[step.used..];
            match step.event {
                None => break,
                Some(Event::Head(_)) => {}
                Some(Event::End(part)) => match part.tag {
                    COPY_DATA => is_asked |= self.take(part.seen, part.len)?,
                    ERROR => {
                        let fields = Fields::parse(part.seen)?;
                        let (code, message) = (fields.code().into(), fields.message().into());
                        return Err(Error::Server { doing: RECEIVING, code, message });
                    }
                    b'c' => return Ok(None),
                    _ => {}
                },
            }
        }
        Ok(Some(is_asked))
    }

    /// Counts WAL, scans it for commits, and discards it. Returns whether the server asks for a
    /// status update.
    fn take(&self, seen: &[u8], len: usize) -> Result<bool, Error> {
        match FromServer::parse(seen)? {
            FromServer::XLogData { start, .. } => {
                if let Some(commits) = &self.commits {
                    commits.scan(start, &seen[XLOG_HEADER..]);
                }
                match seen.len() == len {
                    true => self.aggregator.deliver(start, &seen[XLOG_HEADER..]),
                    false => {
                        self.aggregator.deliver(Lsn(start.0 + (len - XLOG_HEADER) as u64), &[])
                    }
                }
                Ok(false)
            }
            FromServer::Keepalive { end, reply } => {
                self.aggregator.own_position(end);
                Ok(reply)
            }
            FromServer::Other => Ok(false),
        }
    }
}

/// Zero is PostgreSQL's "no position": it releases nothing.
fn update(quorum: &Quorum) -> StatusUpdate {
    StatusUpdate {
        write: quorum.write.unwrap_or_default(),
        flush: quorum.flush.unwrap_or_default(),
        apply: quorum.apply.unwrap_or_default(),
        ..StatusUpdate::default()
    }
}

fn error_chain(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |e| e.source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}
