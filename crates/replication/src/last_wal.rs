//! Continues the standbys' streams from the files of a writer that was stopped for a switchover.

use std::io;
use std::os::unix::fs::FileExt;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};

use bytes::BufMut;
use quorate_core::{Lsn, Term};
use quorate_wire::backend::COPY_DATA;
use quorate_wire::replication::XLOG_HEADER;
use tokio::io::AsyncWrite;
use tokio::sync::watch;

use crate::OpenSegment;

/// Most WAL in one message, as from PostgreSQL. It divides every size of segments.
const MESSAGE_BYTES: u64 = 128 * 1024;

/// The WAL of a stopped writer.
#[derive(Clone)]
pub struct LastWal {
    /// The end of its last whole record.
    pub end: Lsn,
    /// The size of its segments.
    pub segment_bytes: u64,
    /// Opens its segments.
    pub open: OpenSegment,
}

type Expected = watch::Receiver<Option<LastWal>>;

/// The last term whose server was stopped for a switchover.
#[derive(Default)]
pub struct Handover(Mutex<Option<(Term, Expected)>>);

impl std::fmt::Debug for Handover {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Handover").finish_non_exhaustive()
    }
}

impl Handover {
    /// Call this before the stop. The term's tunnels then wait for the WAL that the result gives them.
    pub fn announce(&self, term: Term) -> watch::Sender<Option<LastWal>> {
        let (sender, expected) = watch::channel(None);
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some((term, expected));
        sender
    }

    pub(crate) fn of(&self, term: Term) -> Option<Expected> {
        let (announced, expected) =
            self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()?;
        (announced == term).then_some(expected)
    }
}

impl LastWal {
    /// The `XLogData` message that begins at `from`, and where its WAL ends.
    pub(crate) async fn message(&self, from: Lsn, clock: i64) -> io::Result<(Vec<u8>, Lsn)> {
        let to = self.end.min(Lsn((from.0 + 1).next_multiple_of(MESSAGE_BYTES)));
        let length = to.bytes_since(from) as usize;
        let mut message = vec![COPY_DATA];
        message.put_u32((size_of::<u32>() + XLOG_HEADER + length) as u32);
        message.put_u8(b'w');
        message.put_u64(from.0);
        message.put_u64(self.end.0);
        message.put_i64(clock);
        let (open, offset, header) =
            (Arc::clone(&self.open), from.0 % self.segment_bytes, message.len());
        message.resize(header + length, 0);
        let read = move || {
            let file = open(from)?;
            // No walreceiver gets WAL that the writer could still lose.
            file.sync_data()?;
            file.read_exact_at(&mut message[header..], offset)?;
            Ok((message, to))
        };
        tokio::task::spawn_blocking(read).await?
    }
}

/// The stream to a WAL sender. After an announced stop it discards feedback, instead of failing.
pub(crate) struct ToSender<W, F> {
    pub(crate) stream: W,
    pub(crate) is_stopped: F,
}

impl<W: AsyncWrite + Unpin, F: Fn() -> bool + Unpin> AsyncWrite for ToSender<W, F> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match Pin::new(&mut self.stream).poll_write(cx, bytes) {
            Poll::Ready(Err(_)) if (self.is_stopped)() => Poll::Ready(Ok(bytes.len())),
            written => written,
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
