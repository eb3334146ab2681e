//! Limits for connections to the web port: their number, and timeouts for the client.
//!
//! Each connection takes a file descriptor, which the gateway and the links need too. Timeouts run
//! while this node waits for the client to send a request or to read a response. They stop while
//! this node works on the response.

use std::collections::BTreeMap;
use std::io::{Error, ErrorKind};
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker, ready};
use std::time::{Duration, Instant};

use axum::body::{Body, Bytes, to_bytes};
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use hyper::body::{Frame, SizeHint};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use super::limits::{
    ANSWER_STALL_WAIT, CONNECTIONS_FROM_ONE_MAX, CONNECTIONS_MAX, IDLE_WAIT,
    REJECTION_LOGGED_EVERY, REQUEST_BYTES_MAX, REQUEST_WAIT,
};
use crate::web;
use crate::web::problem::Problem;

/// Admits connections up to the limits, and counts them by address.
#[derive(Debug, Default)]
pub struct Admission(Mutex<Counts>);

#[derive(Debug, Default)]
struct Counts {
    by_address: BTreeMap<IpAddr, usize>,
    all: usize,
    /// When a warning about a rejected connection was last logged.
    warned: Option<Instant>,
}

/// Permits one connection. Dropping it permits another one.
#[derive(Debug)]
pub struct Permit {
    admission: Arc<Admission>,
    from: IpAddr,
}

impl Admission {
    /// Admits a connection from this address. `None` if a limit is reached.
    pub fn admit(self: &Arc<Self>, from: IpAddr) -> Option<Permit> {
        let from = from.to_canonical();
        let mut counts = self.counts();
        let same = counts.by_address.get(&from).copied().unwrap_or_default();
        if counts.all >= CONNECTIONS_MAX || same >= CONNECTIONS_FROM_ONE_MAX {
            if counts.warned.is_none_or(|at| at.elapsed() >= REJECTION_LOGGED_EVERY) {
                counts.warned = Some(Instant::now());
                let all = counts.all;
                tracing::warn!(
                    %from,
                    from_this_address = same,
                    all,
                    "rejected a connection to the web port: too many connections are open"
                );
            }
            return None;
        }
        counts.all += 1;
        counts.by_address.insert(from, same + 1);
        Some(Permit { admission: Arc::clone(self), from })
    }

    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut counts = self.admission.counts();
        counts.all -= 1;
        if let Some(same) = counts.by_address.get_mut(&self.from) {
            *same -= 1;
            if *same == 0 {
                counts.by_address.remove(&self.from);
            }
        }
    }
}

/// Whether this node is working on a response for a connection. Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct Answering(Arc<Turns>);

#[derive(Debug, Default)]
struct Turns {
    /// Grows when this node begins or ends a response: odd while it works on one.
    turn: AtomicU64,
    /// The task that reads from the client, to wake when a response ends: the timeout starts then.
    reader: Mutex<Option<Waker>>,
}

impl Answering {
    fn begin(&self) -> Answered {
        self.0.turn.fetch_add(1, Ordering::SeqCst);
        Answered(self.clone())
    }

    /// Marks a request as answered, even if the answer was a rejection, so that the timeout starts
    /// again for the next request.
    pub fn was_answered(&self) {
        drop(self.begin());
    }

    fn turn(&self) -> u64 {
        self.0.turn.load(Ordering::SeqCst)
    }

    fn reader(&self) -> MutexGuard<'_, Option<Waker>> {
        self.0.reader.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Exists while this node works on a response.
#[derive(Debug)]
struct Answered(Answering);

impl Drop for Answered {
    fn drop(&mut self) {
        self.0.0.turn.fetch_add(1, Ordering::SeqCst);
        if let Some(reader) = self.0.reader().take() {
            reader.wake();
        }
    }
}

/// Middleware that reads the whole request within the timeout, and then stops the timeout until the
/// response ends: some operations take minutes, and the page's event stream never ends.
pub(crate) async fn answer(request: Request, next: Next) -> Response {
    let Some(caller) = web::caller(request.extensions()) else { return next.run(request).await };
    let (head, body) = request.into_parts();
    let Ok(body) = to_bytes(body, REQUEST_BYTES_MAX).await else {
        let text = format!("the request is too large: use {REQUEST_BYTES_MAX} bytes or less");
        return Problem::too_large(text).into_response();
    };
    let answered = caller.answering.begin();
    let response = next.run(Request::from_parts(head, body.into())).await;
    response.map(|body| Body::new(Answer { body, _until: answered }))
}

/// The body of a response, which keeps the timeout stopped.
struct Answer {
    body: Body,
    _until: Answered,
}

impl hyper::body::Body for Answer {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// How long this node waits for a client.
#[derive(Debug, Clone, Copy)]
pub struct Timeouts {
    /// For the rest of a request, once its first byte has arrived.
    pub request: Duration,
    /// For the next request.
    pub idle: Duration,
    /// For the client to read more of a response.
    pub stall: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self { request: REQUEST_WAIT, idle: IDLE_WAIT, stall: ANSWER_STALL_WAIT }
    }
}

/// The input that this node awaits from the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Awaited {
    /// The first byte of the next request.
    Request,
    /// The rest of a request.
    Rest,
}

/// A connection that fails when its client exceeds a timeout.
pub struct Connection<S> {
    stream: S,
    timeouts: Timeouts,
    answering: Answering,
    /// The turn that [`Self::silence`] belongs to.
    turn: u64,
    /// The running timeout for reading. `None`: it starts at the next read.
    silence: Option<(Awaited, Pin<Box<Sleep>>)>,
    /// The running timeout for writing, while the client does not read.
    stall: Option<Pin<Box<Sleep>>>,
    _permit: Permit,
}

impl<S> Connection<S> {
    /// Wraps a stream whose first byte has arrived.
    pub fn new(stream: S, timeouts: Timeouts, answering: Answering, permit: Permit) -> Self {
        let silence = Some((Awaited::Rest, Box::pin(sleep(timeouts.request))));
        Self { stream, timeouts, answering, turn: 0, silence, stall: None, _permit: permit }
    }

    /// Ready when the timeout for reading is over. Pending while this node works on a response.
    fn poll_silence(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        *self.answering.reader() = Some(cx.waker().clone());
        if self.is_answering() {
            return Poll::Pending;
        }
        let idle = self.timeouts.idle;
        let wait = || (Awaited::Request, Box::pin(sleep(idle)));
        self.silence.get_or_insert_with(wait).1.as_mut().poll(cx)
    }

    /// Starts the timeout for the rest of a request when its first byte has arrived.
    fn received(&mut self) {
        if !self.is_answering() && self.silence.as_ref().is_none_or(|s| s.0 == Awaited::Request) {
            self.silence = Some((Awaited::Rest, Box::pin(sleep(self.timeouts.request))));
        }
    }

    /// Whether this node works on a response. Forgets a timeout that began before the last one.
    fn is_answering(&mut self) -> bool {
        let turn = self.answering.turn();
        if turn != self.turn {
            (self.turn, self.silence) = (turn, None);
        }
        !turn.is_multiple_of(2)
    }

    /// Passes on the result of a write, or fails if the client has read nothing for too long.
    fn written<T>(
        &mut self,
        cx: &mut Context<'_>,
        poll: Poll<std::io::Result<T>>,
    ) -> Poll<std::io::Result<T>> {
        if poll.is_ready() {
            self.stall = None;
            return poll;
        }
        let wait = self.timeouts.stall;
        ready!(self.stall.get_or_insert_with(|| Box::pin(sleep(wait))).as_mut().poll(cx));
        Poll::Ready(Err(Error::new(ErrorKind::TimedOut, "the client does not read the response")))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Connection<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        if let Poll::Ready(read) = Pin::new(&mut self.stream).poll_read(cx, buffer) {
            self.received();
            return Poll::Ready(read);
        }
        ready!(self.poll_silence(cx));
        Poll::Ready(Err(Error::new(ErrorKind::TimedOut, "the client sends nothing")))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Connection<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<std::io::Result<usize>> {
        let poll = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.written(cx, poll)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        let poll = Pin::new(&mut self.stream).poll_flush(cx);
        self.written(cx, poll)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        let poll = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.written(cx, poll)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
    use tokio::time::timeout;

    use super::*;

    fn address(last: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, last])
    }

    #[test]
    fn connections_are_limited_by_address_and_in_total() {
        let admission = Arc::new(Admission::default());
        let admit = |last, n: usize| -> Vec<_> {
            (0..n).map_while(|_| admission.admit(address(last))).collect()
        };
        let first = admit(1, CONNECTIONS_MAX);
        assert_eq!(first.len(), CONNECTIONS_FROM_ONE_MAX);
        let others: Vec<_> = (2..100).flat_map(|last| admit(last, 2)).collect();
        assert_eq!(first.len() + others.len(), CONNECTIONS_MAX);
        assert!(admission.admit(address(200)).is_none());
        drop(first);
        assert!(admission.admit(address(1)).is_some() && admission.admit(address(200)).is_some());
        drop(others);
        assert!(admission.counts().by_address.is_empty() && admission.counts().all == 0);
    }

    const SHORT: Duration = Duration::from_millis(100);
    const LONG: Duration = Duration::from_secs(60);

    /// Both ends of a connection: the client's and this node's.
    fn connection(timeouts: Timeouts) -> (DuplexStream, Connection<DuplexStream>, Answering) {
        let (client, stream) = duplex(16);
        let answering = Answering::default();
        let permit = Arc::new(Admission::default()).admit(address(1)).unwrap();
        (client, Connection::new(stream, timeouts, answering.clone(), permit), answering)
    }

    async fn is_cut_off(connection: &mut Connection<DuplexStream>) -> bool {
        let cut = async { while connection.read_u8().await.is_ok() {} };
        timeout(LONG, cut).await.is_ok()
    }

    #[tokio::test]
    async fn a_slow_request_is_cut_off_even_if_bytes_keep_arriving() {
        let timeouts = Timeouts { request: SHORT, idle: LONG, stall: LONG };
        let (mut client, mut connection, _) = connection(timeouts);
        let drips = tokio::spawn(async move {
            while client.write_all(b"x").await.is_ok() {
                sleep(SHORT / 10).await;
            }
        });
        assert!(is_cut_off(&mut connection).await);
        drop(connection);
        drips.await.unwrap();
    }

    #[tokio::test]
    async fn an_idle_client_is_cut_off_but_not_while_it_waits_for_a_response() {
        let timeouts = Timeouts { request: SHORT, idle: SHORT, stall: LONG };
        let (_client, mut connection, answering) = connection(timeouts);
        let answered = answering.begin();
        assert!(timeout(SHORT * 3, connection.read_u8()).await.is_err(), "cut off while waiting");
        drop(answered);
        assert!(is_cut_off(&mut connection).await);
    }

    #[tokio::test]
    async fn after_an_answer_the_timeout_starts_again() {
        let timeouts = Timeouts { request: SHORT, idle: LONG, stall: LONG };
        let (_client, mut connection, answering) = connection(timeouts);
        answering.was_answered();
        assert!(timeout(SHORT * 3, connection.read_u8()).await.is_err(), "cut off while idle");
    }

    #[tokio::test]
    async fn a_client_that_does_not_read_is_cut_off() {
        let timeouts = Timeouts { request: LONG, idle: LONG, stall: SHORT };
        let (_client, mut connection, answering) = connection(timeouts);
        let _answered = answering.begin();
        let stalled = connection.write_all(&[0; 64]).await.unwrap_err();
        assert_eq!(stalled.kind(), ErrorKind::TimedOut);
    }
}
