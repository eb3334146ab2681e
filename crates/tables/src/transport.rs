//! Carries requests over one stream to each node. Queued messages share one write.
//!
//! The answering node first sends one byte, so that no request goes to a node that is still
//! starting. A frame is a length in four bytes, then a request's number and the message in
//! postcard.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};

use futures_util::future::BoxFuture;
use quorate_core::NodeId;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::limits;
use crate::message::{Envelope, Network, Reply, Responder};
use crate::model::decode;

/// Size of the read buffer, and the size at which a write takes no further messages.
const BUFFER_BYTES: usize = 64 << 10;

/// An authenticated stream to another node.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// Opens streams to other nodes.
pub trait Dial: Send + Sync + 'static {
    /// Opens a stream to `node`, within a time limit.
    fn dial(&self, node: NodeId) -> BoxFuture<'_, io::Result<Box<dyn Stream>>>;
}

struct Call {
    envelope: Arc<Envelope>,
    responder: Responder,
    room: OwnedSemaphorePermit,
}

/// A node's queue, and the room for further bytes in it.
type Peer = (mpsc::UnboundedSender<Call>, Arc<Semaphore>);
/// Calls that await their replies, by number.
type Pending = Mutex<BTreeMap<u64, (Instant, Responder, OwnedSemaphorePermit)>>;

/// The network of a real cluster.
pub(crate) struct Transport {
    cluster: Arc<dyn Cluster>,
    dial: Arc<dyn Dial>,
    peers: Mutex<BTreeMap<NodeId, Peer>>,
}

impl Transport {
    pub(crate) fn new(cluster: Arc<dyn Cluster>, dial: Arc<dyn Dial>) -> Self {
        Self { cluster, dial, peers: Mutex::default() }
    }
}

impl Network for Transport {
    fn send(&self, to: NodeId, envelope: Arc<Envelope>, responder: Responder) {
        let mut peers = self.peers.lock().unwrap_or_else(PoisonError::into_inner);
        let (queue, room) = peers.entry(to).or_insert_with(|| {
            let (queue, calls) = mpsc::unbounded_channel();
            tokio::spawn(connect(Arc::clone(&self.cluster), Arc::clone(&self.dial), to, calls));
            (queue, Arc::new(Semaphore::new(limits::PEER_BYTES_MAX)))
        });
        match Arc::clone(room).try_acquire_many_owned(envelope.request.bytes() as u32) {
            Ok(room) => drop(queue.send(Call { envelope, responder, room })),
            Err(_) => responder.send(Reply::NotSent),
        }
    }
}

/// Keeps a stream to a node open. While no stream is open, calls fail at once.
async fn connect(
    cluster: Arc<dyn Cluster>,
    dial: Arc<dyn Dial>,
    node: NodeId,
    mut calls: mpsc::UnboundedReceiver<Call>,
) {
    let silence = || async {
        while cluster.is_alive(node) {
            sleep(limits::PEER_LOOK).await;
        }
    };
    loop {
        let connection = async { exchange(dial.dial(node).await?, &mut calls).await };
        tokio::select! {
            biased;
            () = silence() => {}
            Err(error) = connection => tracing::debug!(%node, %error, "a connection for quorum tables ended"),
        }
        let reject = async {
            while let Some(call) = calls.recv().await {
                call.responder.send(Reply::NotSent);
            }
        };
        if tokio::time::timeout(limits::DIAL_PAUSE, reject).await.is_ok() {
            return;
        }
    }
}

/// Sends calls and passes on their replies, until the stream fails or stalls.
async fn exchange(
    mut stream: Box<dyn Stream>,
    calls: &mut mpsc::UnboundedReceiver<Call>,
) -> io::Result<!> {
    tokio::time::timeout(limits::REQUEST_WITHIN, stream.read_u8()).await??;
    let pending = Pending::default();
    let pending = || pending.lock().unwrap_or_else(PoisonError::into_inner);
    let progress = Mutex::new(Instant::now());
    let (reader, writer) = tokio::io::split(stream);
    let reader = Watched { reader, progress: &progress };
    let mut number = 0;
    let sending = write_frames(writer, calls, |call: Call, buffer| {
        number += 1;
        pending().insert(number, (Instant::now(), call.responder, call.room));
        push_frame(buffer, &(number, &*call.envelope))
    });
    let receiving = read_frames(reader, |(number, reply): (u64, Reply)| {
        let call = pending().remove(&number);
        call.into_iter().zip([reply]).for_each(|((_, responder, _), reply)| responder.send(reply));
    });
    let stalled = async {
        let is_late = |sent: Instant| {
            let heard = *progress.lock().unwrap_or_else(PoisonError::into_inner);
            sent.max(heard).elapsed() > limits::STREAM_SILENCE_MAX
                || sent.elapsed() > limits::BACKGROUND_WITHIN
        };
        while !pending().values().next().is_some_and(|(sent, ..)| is_late(*sent)) {
            sleep(limits::PEER_LOOK).await;
        }
    };
    tokio::select! {
        ended = sending => ended,
        ended = receiving => ended,
        () = stalled => Err(io::ErrorKind::TimedOut.into()),
    }
}

/// Notes when bytes last arrived. On a narrow line, one message can take long.
struct Watched<'a, R> {
    reader: R,
    progress: &'a Mutex<Instant>,
}

impl<R: AsyncRead + Unpin> AsyncRead for Watched<'_, R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = ready!(Pin::new(&mut self.reader).poll_read(context, buffer));
        *self.progress.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
        Poll::Ready(read)
    }
}

/// Answers the requests on a stream from another node. The sender limits the number of pending
/// requests.
pub(crate) async fn serve(
    mut stream: Box<dyn Stream>,
    handle: impl Fn(Arc<Envelope>, Responder),
) -> io::Result<!> {
    stream.write_u8(0).await?;
    stream.flush().await?;
    let (reader, writer) = tokio::io::split(stream);
    let (queue, mut replies) = mpsc::unbounded_channel();
    let receiving = read_frames(reader, |(number, envelope): (u64, Envelope)| {
        let queue = queue.clone();
        handle(Arc::new(envelope), Responder::new(move |reply| drop(queue.send((number, reply)))));
    });
    tokio::select! {
        biased;
        ended = receiving => ended,
        ended = write_frames(writer, &mut replies, |reply, buffer| push_frame(buffer, &reply)) => ended,
    }
}

async fn write_frames<T>(
    mut writer: impl AsyncWrite + Unpin,
    queue: &mut mpsc::UnboundedReceiver<T>,
    mut push: impl FnMut(T, &mut Vec<u8>) -> io::Result<()>,
) -> io::Result<!> {
    let mut buffer = Vec::new();
    loop {
        push(queue.recv().await.ok_or(io::ErrorKind::BrokenPipe)?, &mut buffer)?;
        // Tasks that are ready may add their messages to this write.
        tokio::task::yield_now().await;
        while buffer.len() < BUFFER_BYTES
            && let Ok(message) = queue.try_recv()
        {
            push(message, &mut buffer)?;
        }
        writer.write_all(&buffer).await?;
        writer.flush().await?;
        buffer.clear();
        buffer.shrink_to(2 * BUFFER_BYTES);
    }
}

fn push_frame(buffer: &mut Vec<u8>, message: &impl Serialize) -> io::Result<()> {
    let start = buffer.len();
    buffer.extend([0; 4]);
    postcard::to_extend(message, buffer).map_err(io::Error::other)?;
    let length = (buffer.len() - start - 4) as u32;
    buffer[start..start + 4].copy_from_slice(&length.to_be_bytes());
    Ok(())
}

async fn read_frames<T: DeserializeOwned>(
    reader: impl AsyncRead + Unpin,
    mut take: impl FnMut(T),
) -> io::Result<!> {
    let mut reader = BufReader::with_capacity(BUFFER_BYTES, reader);
    let mut frame = Vec::new();
    loop {
        let length = reader.read_u32().await? as usize;
        if length > limits::MESSAGE_BYTES_MAX {
            return Err(io::Error::other(format!("a message of {length} bytes is too long")));
        }
        frame.resize(length, 0);
        frame.shrink_to(2 * BUFFER_BYTES);
        reader.read_exact(&mut frame).await?;
        take(decode(&frame)?);
    }
}
