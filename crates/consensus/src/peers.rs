//! Requests to other nodes: one persistent stream per peer, shared by all requests.
//!
//! Each peer has a task of its own that dials, writes and reads, so a peer that hangs delays
//! nobody else. A request's time begins when it is sent, not while its stream is dialled.
//!
//! Slow is not dead: a peer that owes an answer gets pings, which it answers from memory. Only if
//! nothing at all arrives is its stream dropped, and the next request dials again.

use std::collections::{BTreeMap, HashMap};
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_core::NodeId;
use tokio::io::{ReadHalf, WriteHalf};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until, timeout};

use crate::limits;
use crate::machine::Machine;
use crate::raft::{Name, StoreId, Vote};
use crate::timeouts::{Timeout, Timeouts};
use crate::wire::{self, Ask, AskEnvelope, Frame, Reply, ReplyEnvelope, Stream, VERSION};

/// The result of [`Dial::dial`].
pub type Dialling = Pin<Box<dyn Future<Output = io::Result<Box<dyn Stream>>> + Send>>;

/// How streams to other nodes are made. The stream must already be authenticated as the peer's.
pub trait Dial: Send + Sync + 'static {
    /// Opens a consensus stream to `peer`, whose [`serve`](crate::Log::serve) handles it.
    /// Fails with [`io::ErrorKind::TimedOut`] if the peer is silent.
    fn dial(&self, peer: NodeId) -> Dialling;
}

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Lost {
    /// The peer has not seen the request, and will not.
    #[error("not sent: {0}")]
    NotSent(io::Error),
    /// The peer may have seen the request.
    #[error("no answer: {0}")]
    NoAnswer(io::Error),
}

/// All peers.
pub(crate) struct Peers<M: Machine> {
    dial: Arc<dyn Dial>,
    links: Mutex<HashMap<NodeId, mpsc::Sender<Job<M>>>>,
    lateness: watch::Sender<Duration>,
    pub(crate) timeouts: Arc<Timeouts>,
}

struct Job<M: Machine> {
    store: Option<StoreId>,
    ask: Ask<M>,
    blob: Vec<u8>,
    pulse: Option<Vote<Name>>,
    /// The time for the answer, from when the request is sent.
    within: Duration,
    answer: oneshot::Sender<Result<Reply<M>, Lost>>,
}

type Answered<M> = oneshot::Receiver<Result<Reply<M>, Lost>>;

impl<M: Machine> Job<M> {
    /// A request that every release answers from memory.
    fn ping() -> (Self, Answered<M>) {
        let (answer, answered) = oneshot::channel();
        let (ask, within) = (Ask::Identify, limits::ANSWER_WITHIN);
        (Self { store: None, ask, blob: Vec::new(), pulse: None, within, answer }, answered)
    }
}

impl<M: Machine> Peers<M> {
    pub(crate) fn new(dial: Arc<dyn Dial>) -> Self {
        let (links, lateness, timeouts) = Default::default();
        Self { dial, links, lateness, timeouts }
    }

    /// How late a message may be, because this host lacks processor time.
    pub(crate) fn lateness(&self) -> Duration {
        *self.lateness.borrow()
    }

    pub(crate) fn set_lateness(&self, lateness: Duration) {
        self.lateness.send_replace(lateness.min(limits::LATENESS_MAX));
    }

    /// Asks a peer and waits for the answer, at most `within` after the request was sent.
    pub(crate) async fn ask(
        &self,
        peer: NodeId,
        store: Option<StoreId>,
        ask: Ask<M>,
        blob: Vec<u8>,
        within: Duration,
    ) -> Result<Reply<M>, Lost> {
        let (answer, answered) = oneshot::channel();
        self.submit(peer, Job { store, ask, blob, pulse: None, within, answer }, answered).await
    }

    /// Sends a [pulse](crate::contact). Returns whether the peer accepted it.
    pub(crate) async fn pulse(&self, peer: NodeId, store: StoreId, vote: Vote<Name>) -> bool {
        let (ping, answered) = Job::ping();
        let job = Job { store: Some(store), pulse: Some(vote), ..ping };
        matches!(self.submit(peer, job, answered).await, Ok(Reply::Pulse { follows: true }))
    }

    async fn submit(
        &self,
        peer: NodeId,
        job: Job<M>,
        answered: Answered<M>,
    ) -> Result<Reply<M>, Lost> {
        if let Err(err) = self.link(peer).try_send(job) {
            let text = match err {
                mpsc::error::TrySendError::Full(_) => "too many requests are waiting for the node",
                mpsc::error::TrySendError::Closed(_) => "the task that sends to the node has ended",
            };
            return Err(Lost::NotSent(io::Error::other(text)));
        }
        answered
            .await
            .unwrap_or_else(|_| Err(Lost::NoAnswer(io::ErrorKind::ConnectionAborted.into())))
    }

    /// Ends all streams.
    pub(crate) fn close(&self) {
        self.lock().clear();
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, HashMap<NodeId, mpsc::Sender<Job<M>>>> {
        self.links.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    fn link(&self, peer: NodeId) -> mpsc::Sender<Job<M>> {
        let mut links = self.lock();
        let link = links.entry(peer).or_insert_with(|| self.spawn(peer));
        if link.is_closed() {
            *link = self.spawn(peer);
        }
        link.clone()
    }

    fn spawn(&self, peer: NodeId) -> mpsc::Sender<Job<M>> {
        let (sender, jobs) = mpsc::channel(limits::PEER_QUEUE_MAX);
        let (dial, timeouts) = (self.dial.clone(), self.timeouts.clone());
        let lateness = self.lateness.subscribe();
        tokio::spawn(Link { peer, dial, jobs, lateness, timeouts, reachable: true }.run());
        sender
    }
}

/// The task of one peer.
struct Link<M: Machine> {
    peer: NodeId,
    dial: Arc<dyn Dial>,
    jobs: mpsc::Receiver<Job<M>>,
    lateness: watch::Receiver<Duration>,
    timeouts: Arc<Timeouts>,
    /// Whether the last attempt succeeded, so that only changes are logged.
    reachable: bool,
}

impl<M: Machine> Link<M> {
    async fn run(mut self) {
        while let Some(job) = self.jobs.recv().await {
            // The caller may have given up.
            if job.answer.is_closed() {
                continue;
            }
            let began = Instant::now();
            match self.connect().await {
                Ok(stream) => {
                    self.reachable = true;
                    tracing::debug!(peer = %self.peer, "consensus stream opened");
                    let connection = Connection::open(&self, stream, began.elapsed());
                    let end = connection.run(job, &mut self.jobs).await;
                    tracing::debug!(peer = %self.peer, reason = %end, "consensus stream ended");
                }
                Err(err) => {
                    if err.kind() == io::ErrorKind::TimedOut {
                        self.timeouts.note(Timeout::Dial, Some(self.peer), began.elapsed());
                    }
                    if std::mem::replace(&mut self.reachable, false) {
                        tracing::info!(peer = %self.peer, error = %err, "cannot reach peer");
                    }
                    self.refuse_all(job, &err);
                }
            }
        }
    }

    async fn connect(&self) -> io::Result<Box<dyn Stream>> {
        match timeout(limits::DIAL_WITHIN, self.dial.dial(self.peer)).await {
            Ok(result) => result,
            Err(_) => Err(io::ErrorKind::TimedOut.into()),
        }
    }

    fn refuse_all(&mut self, first: Job<M>, err: &io::Error) {
        let mut next = Some(first);
        while let Some(job) = next {
            let copy = io::Error::new(err.kind(), err.to_string());
            // The caller may have given up.
            let _ = job.answer.send(Err(Lost::NotSent(copy)));
            next = self.jobs.try_recv().ok();
        }
    }
}

/// One open stream and the requests that wait on it.
struct Connection<M: Machine> {
    peer: NodeId,
    writer: WriteHalf<Box<dyn Stream>>,
    frames: mpsc::Receiver<io::Result<Frame>>,
    waiting: BTreeMap<u64, Waiting<M>>,
    next: u64,
    /// When something last arrived, or else when the peer began to owe an answer.
    heard: Instant,
    /// When a request was last sent.
    sent: Instant,
    /// The quickest answer so far. The time of dialling stands in for the first.
    round_trip: Duration,
    lateness: watch::Receiver<Duration>,
    timeouts: Arc<Timeouts>,
}

struct Waiting<M: Machine> {
    bytes: u64,
    sent: Instant,
    due: Instant,
    answer: oneshot::Sender<Result<Reply<M>, Lost>>,
}

impl<M: Machine> Connection<M> {
    fn open(link: &Link<M>, stream: Box<dyn Stream>, dialling: Duration) -> Self {
        let (reader, writer) = tokio::io::split(stream);
        let (sender, frames) = mpsc::channel(limits::SERVE_INFLIGHT_MAX);
        tokio::spawn(read_all(reader, sender));
        Self {
            peer: link.peer,
            writer,
            frames,
            waiting: BTreeMap::new(),
            next: 0,
            heard: Instant::now(),
            sent: Instant::now(),
            round_trip: dialling,
            lateness: link.lateness.clone(),
            timeouts: link.timeouts.clone(),
        }
    }

    /// Serves requests until the stream ends. Returns why it did.
    async fn run(mut self, first: Job<M>, jobs: &mut mpsc::Receiver<Job<M>>) -> io::Error {
        let mut job = Some(first);
        let end = loop {
            if let Some(job) = job.take()
                && let Err(err) = self.send(job).await
            {
                break err;
            }
            let check = self.next_check();
            tokio::select! {
                // After a pause of this process, answers count before their deadlines.
                biased;
                frame = self.frames.recv() => match frame {
                    Some(Ok(frame)) => {
                        if let Err(err) = self.receive(frame) {
                            break err;
                        }
                    }
                    Some(Err(err)) => break err,
                    None => break io::ErrorKind::UnexpectedEof.into(),
                },
                () = sleep_until(check.unwrap_or_else(Instant::now)), if check.is_some() => {
                    if let Err(err) = self.check().await {
                        break err;
                    }
                }
                next = jobs.recv() => match next {
                    Some(next) => job = Some(next),
                    None => break io::Error::other("this node is stopping"),
                },
            }
        };
        if end.kind() == io::ErrorKind::TimedOut {
            self.timeouts.note(Timeout::Request, Some(self.peer), self.heard.elapsed());
        }
        for (_, waiting) in std::mem::take(&mut self.waiting) {
            let copy = io::Error::new(end.kind(), end.to_string());
            let _ = waiting.answer.send(Err(Lost::NoAnswer(copy)));
        }
        end
    }

    async fn send(&mut self, job: Job<M>) -> io::Result<()> {
        let Job { store, ask, blob, pulse, within, answer } = job;
        if answer.is_closed() {
            return Ok(());
        }
        let id = self.next;
        self.next += 1;
        let envelope = AskEnvelope { v: VERSION, id, to: self.peer, store, ask, pulse };
        let frame = match wire::encode(&envelope, blob) {
            Ok(frame) if frame.json.len() <= limits::MESSAGE_BYTES_MAX => frame,
            Ok(_) => {
                let _ = answer.send(Err(Lost::NotSent(io::ErrorKind::FileTooLarge.into())));
                return Ok(());
            }
            Err(err) => {
                let _ = answer.send(Err(Lost::NotSent(err)));
                return Ok(());
            }
        };
        self.sent = Instant::now();
        if self.waiting.is_empty() {
            self.heard = self.sent;
        }
        let bytes = (frame.json.len() + frame.blob.len()) as u64;
        self.waiting
            .insert(id, Waiting { bytes, sent: self.sent, due: self.sent + within, answer });
        match timeout(self.silence_max(), wire::send(&mut self.writer, &frame)).await {
            Ok(result) => result,
            Err(_) => Err(io::ErrorKind::TimedOut.into()),
        }
    }

    fn receive(&mut self, frame: Frame) -> io::Result<()> {
        self.heard = Instant::now();
        let ReplyEnvelope { id, reply, .. } = wire::decode(&frame.json)?;
        if let Some(waiting) = self.waiting.remove(&id) {
            self.round_trip = self.round_trip.min(waiting.sent.elapsed());
            let _ = waiting.answer.send(Ok(reply));
        }
        Ok(())
    }

    fn silence_max(&self) -> Duration {
        let bytes: u64 = self.waiting.values().map(|waiting| waiting.bytes).sum();
        let transfer = Duration::from_millis(bytes * 1000 / limits::LINE_BYTES_MIN);
        let line = self.round_trip * limits::SILENCE_ROUND_TRIPS + transfer;
        limits::SILENCE_MAX + line + *self.lateness.borrow()
    }

    fn next_ping(&self) -> Instant {
        self.heard.max(self.sent) + limits::PING_AFTER + self.round_trip
    }

    /// When [`Self::check`] has something to do. `None` while the peer owes no answer.
    fn next_check(&self) -> Option<Instant> {
        let due = self.waiting.values().map(|waiting| waiting.due).min()?;
        Some(due.min(self.next_ping()).min(self.heard + self.silence_max()))
    }

    /// Ends overdue requests, and pings a quiet peer. Fails if the peer is silent.
    async fn check(&mut self) -> io::Result<()> {
        let now = Instant::now();
        if now >= self.heard + self.silence_max() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        let all = std::mem::take(&mut self.waiting).into_iter();
        let (overdue, waiting): (BTreeMap<_, _>, _) = all.partition(|(_, it)| it.due <= now);
        self.waiting = waiting;
        for request in overdue.into_values() {
            self.timeouts.note(Timeout::Request, Some(self.peer), now - request.sent);
            let _ = request.answer.send(Err(Lost::NoAnswer(io::ErrorKind::TimedOut.into())));
        }
        if now >= self.next_ping() {
            let (ping, _answered) = Job::ping();
            self.send(ping).await?;
        }
        Ok(())
    }
}

async fn read_all(mut from: ReadHalf<Box<dyn Stream>>, to: mpsc::Sender<io::Result<Frame>>) {
    loop {
        let frame = tokio::select! {
            frame = wire::receive(&mut from) => frame,
            () = to.closed() => return,
        };
        let frame = match frame.transpose() {
            Some(frame) => frame,
            None => return,
        };
        let failed = frame.is_err();
        if to.send(frame).await.is_err() || failed {
            return;
        }
    }
}
