//! One connection of a consumer: where it begins, and all that ends it.

use std::sync::Arc;

use quorate_api::streams::{CONFIRMED, ReadQuery};
use quorate_core::state::State;
use quorate_core::streams::{Stage, Stream};
use quorate_sql::Session;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::changes::Changes;
use crate::events::Events;
use crate::limits::{CHUNKS_MAX, OPEN_WAIT, SEAT_WAIT, SNAPSHOT_BLOCKS_MAX, TICK};
use crate::outlet::Outlet;
use crate::pump::Pump;
use crate::token::{Tables, Token};
use crate::{Error, Feed};

const BLOCKS_OTHERS: &str = "
    EXISTS (SELECT FROM pg_stat_activity waiter, pg_stat_activity own WHERE waiter.wait_event = 'relation'
        AND own.application_name = $1 AND own.pid = ANY (pg_blocking_pids(waiter.pid)))";

/// The events for one consumer. Dropping it frees the stream for the next.
pub struct Reading {
    chunks: mpsc::Receiver<Vec<u8>>,
    task: Option<JoinHandle<Result<(), Error>>>,
}

impl Reading {
    /// Begins to read. A consumer that continues replaces a connected one, whose host may be dead.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn begin(feed: Arc<Feed>, query: &ReadQuery) -> Result<Self, Error> {
        let record = feed.opened().await?;
        let after = query.after.as_deref();
        // A wrong token must not disconnect the present consumer.
        start(&feed, after).await?;
        if after.is_none()
            && feed.board().is_read
            && timeout(SEAT_WAIT, feed.seat.lock()).await.is_err()
        {
            let text =
                "another consumer is reading this stream: stop it, or create a second stream";
            return Err(Error::Refused(text.to_owned()));
        }
        feed.claims.send_replace(());
        let mut claims = feed.claims.subscribe();
        let seat = timeout(OPEN_WAIT, Arc::clone(&feed.seat).lock_owned()).await;
        let seat =
            seat.map_err(|_| Error::failed("the stream's slot is still in use: try again"))?;
        let home = feed.home().await?;
        feed.disconnect(&home).await?;
        let (token, needs_snapshot) = start(&feed, after).await?;
        if let Some(text) = after.filter(|it| *it != CONFIRMED && query.confirm != Some(false)) {
            feed.confirm(text).await?;
        }
        let (to, chunks) = mpsc::channel(CHUNKS_MAX);
        let events = Events::new(&record, query.format.unwrap_or(record.format));
        let outlet = Outlet { feed: Arc::clone(&feed), to: to.clone() };
        let pump = Pump::new(outlet, Changes::new(Arc::clone(&feed), events, token));
        let follows = query.follow != Some(false);
        feed.board().is_read = true;
        let task = tokio::spawn(async move {
            // A task of its own, so that a row wakes nothing else.
            let mut pump = tokio::spawn(Box::pin(pump.run(needs_snapshot, follows)));
            let replaced =
                "another consumer has taken this stream over: give each consumer its own stream";
            let result = tokio::select! {
                biased;
                () = to.closed() => Ok(()),
                error = closed(&feed, &record) => Err(error),
                _ = claims.changed() => Err(Error::Refused(replaced.to_owned())),
                result = &mut pump => result.map_err(Error::failed).and_then(|it| it),
                result = give_way(&feed, &home) => result,
            };
            if !pump.is_finished() {
                pump.abort();
                let _ = pump.await;
            }
            if feed.board().has_snapshot {
                let _ = timeout(SEAT_WAIT, feed.disconnect(&home)).await;
            }
            let (released, mut board) = (feed.released(), feed.board());
            if let Err(error @ Error::Stuck(_)) = &result {
                board.stuck = Some((released, error.clone()));
            }
            (board.is_read, board.has_snapshot, board.step) = (false, false, None);
            board.is_unreadable |= result == Err(Error::Unreadable);
            drop(seat);
            result
        });
        Ok(Self { chunks, task: Some(task) })
    }

    /// The next lines. `None` after the end or an error. A cancelled call loses nothing.
    pub async fn next(&mut self) -> Option<Result<Vec<u8>, Error>> {
        if let Some(mut lines) = self.chunks.recv().await {
            for _ in 1..CHUNKS_MAX {
                let Ok(more) = self.chunks.try_recv() else { break };
                lines.extend(more);
            }
            return Some(Ok(lines));
        }
        let result = self.task.as_mut()?.await;
        self.task = None;
        result.map_err(Error::failed).and_then(|it| it).err().map(Err)
    }
}

/// The consumer's position, and whether it needs a snapshot first. PostgreSQL itself would silently
/// skip from an old position to the slot's.
async fn start(feed: &Feed, after: Option<&str>) -> Result<(Token, bool), Error> {
    let record = feed.opened().await?;
    let loaded = if let Stage::Open { loaded } = record.stage { loaded } else { None };
    let slot = feed.slot().await?.and_then(|it| it.confirmed);
    let slot =
        slot.ok_or_else(|| Error::failed("the stream's slot is gone: see `quorate stream list`"))?;
    let position = feed.raise_confirmed(slot.max(loaded.unwrap_or_default()));
    let confirmed =
        Token { stream: record.id, generation: record.generation, position, stale: Tables::NONE };
    let has_position =
        after.map_or(!record.has_snapshots, |it| it == CONFIRMED && loaded.is_some());
    if has_position && record.breaks.has_loss_after(position) {
        let why = "a forced change of the lead has lost commits, and only a resume token could show \
                   that its consumer has read none of them";
        return Err(feed.end_with_gap(why.to_owned()).await?);
    }
    match after {
        None => Ok((confirmed, record.has_snapshots)),
        Some(CONFIRMED) => Ok((confirmed, loaded.is_none())),
        Some(text) => match feed.token(text).await? {
            token if token.position >= position => Ok((token, false)),
            token => Err(Error::Expired(format!(
                "it is at {}, but a consumer has confirmed the changes up to {}",
                record.breaks.show(token.position),
                record.breaks.show(position)
            ))),
        },
    }
}

/// Returns when the consumer may no longer read. PostgreSQL would not shut down before the consumer
/// has confirmed everything.
async fn closed(feed: &Feed, record: &Stream) -> Error {
    let why = |state: &State| match feed.open_in(state) {
        Ok(now) if now.token_hash == record.token_hash => None,
        Ok(_) => Some(Error::failed("the stream has a new access token: connect again")),
        Err(error) => Some(error),
    };
    tokio::select! {
        () = feed.over() => {}
        () = feed.node.state_is(|state| why(state).is_some()) => {}
    }
    why(&feed.node.parts.consensus.state()).unwrap_or_else(Error::no_writer)
}

/// Fails when a snapshot's locks have made another session wait for too long.
async fn give_way(feed: &Feed, home: &Session) -> Result<(), Error> {
    let mut free = Instant::now();
    while free.elapsed() < SNAPSHOT_BLOCKS_MAX {
        sleep(TICK).await;
        let has_snapshot = feed.board().has_snapshot;
        if !has_snapshot || !home.value::<bool>(BLOCKS_OTHERS, &[&feed.application()]).await? {
            free = Instant::now();
        }
    }
    Err(Error::failed("the snapshot gave way to a statement that locks its table: connect again"))
}
