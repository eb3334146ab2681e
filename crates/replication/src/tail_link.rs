//! The link over which a standby gets early WAL, and answers when its tail has it.
//!
//! The writer's node sends [frames](quorate_wal::tail). An answer has two big-endian numbers of eight
//! bytes, a run and the end of its flushed WAL. Its last byte is 1 if the standby answers reads.

use std::io;

use quorate_core::Lsn;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};

use crate::stream::Stream;
use crate::{Ceiling, TailGuard, limits};

/// A run and its end.
pub type Stored = (u64, Lsn);

/// A standby's tail.
pub trait TailStore: Send + 'static {
    /// Writes and flushes the whole frames at the beginning of `bytes`. Returns their size, and what
    /// to answer. It may block.
    ///
    /// # Errors
    /// End the link.
    fn store(&mut self, bytes: &[u8]) -> io::Result<(usize, Option<Stored>)>;
}

/// The writer's end. Returns when the link no longer counts.
///
/// # Errors
/// Those of the stream.
pub async fn send_early_wal(stream: impl Stream, link: TailGuard) -> io::Result<()> {
    let (from, mut to) = tokio::io::split(stream);
    let send = async {
        let mut frames = Vec::new();
        while link.next(&mut frames).await.is_some() {
            to.write_all(&frames).await?;
            to.flush().await?;
            frames.clear();
        }
        Ok(())
    };
    let hear = async {
        let mut from = BufReader::new(from);
        loop {
            let stored = (from.read_u64().await?, Lsn(from.read_u64().await?));
            link.stored(stored, from.read_u8().await? != 0);
        }
    };
    tokio::select! {
        ended = send => ended,
        ended = hear => ended,
    }
}

/// Why a standby's end has failed.
#[derive(Debug, thiserror::Error)]
pub enum TailError {
    /// The link broke.
    #[error(transparent)]
    Link(#[from] io::Error),
    /// The tail did not take the WAL.
    #[error(transparent)]
    Store(io::Error),
}

/// The standby's end. No answer leaves after this future is dropped (R3), but a write that has begun
/// goes on, and owns `tail` until its end.
///
/// # Errors
/// Those of the stream and of the tail.
pub async fn store_early_wal(
    mut stream: impl Stream,
    mut tail: impl TailStore,
    ceiling: &Ceiling,
) -> Result<(), TailError> {
    let mut bytes = Vec::new();
    loop {
        bytes.reserve(limits::WAL_CHUNK);
        if stream.read_buf(&mut bytes).await? == 0 {
            return Ok(());
        }
        // What arrived during the last flush shares the next one.
        while bytes.len() < bytes.capacity()
            && let Some(1..) = ready(stream.read_buf(&mut bytes)).transpose()?
        {}
        let store = move || (tail.store(&bytes), tail, bytes);
        let stored;
        (stored, tail, bytes) =
            tokio::task::spawn_blocking(store).await.map_err(io::Error::from)?;
        let (used, stored) = stored.map_err(TailError::Store)?;
        bytes.drain(..used);
        if let Some((run, end)) = stored {
            let answers_reads = [u8::from(ceiling.was_asked())];
            stream
                .write_all(&[&run.to_be_bytes()[..], &end.0.to_be_bytes(), &answers_reads].concat())
                .await?;
            stream.flush().await?;
        }
    }
}

/// The result of a future that needs no waiting.
fn ready<T>(future: impl Future<Output = T>) -> Option<T> {
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    match std::pin::pin!(future).poll(&mut context) {
        std::task::Poll::Ready(value) => Some(value),
        std::task::Poll::Pending => None,
    }
}
