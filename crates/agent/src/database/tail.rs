//! The standby's tail in elections (R27), and the comparison of WAL after them (R28).

use std::io;
use std::sync::Arc;

use quorate_core::report::Report;
use quorate_core::{Lsn, Term, TimelineId};
use quorate_link::clock;
use quorate_postgres::{Error, ServerOptions, Tail, TailWriter};
use quorate_replication::{Stored, TailStore};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tokio::sync::OwnedMutexGuard;

use super::{Database, WalFiles};
use crate::shared::limits::{FREEZE_WAIT, POSITION_POLL, PROMOTE_WAIT};

/// The tail, while nobody else may read or write it.
pub(crate) struct OpenTail {
    writer: TailWriter,
    _turn: OwnedMutexGuard<()>,
}

impl TailStore for OpenTail {
    fn store(&mut self, bytes: &[u8]) -> io::Result<(usize, Option<Stored>)> {
        self.writer.store(bytes)
    }
}

/// The last WAL that two nodes share by its position.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seam {
    /// Where it ends.
    pub end: Lsn,
    /// SHA-256 of the sender's bytes.
    pub digest: [u8; 32],
}

impl WalFiles {
    /// Opens the tail, once the last write of an earlier connection has ended.
    pub(crate) async fn open_tail(&self) -> Result<OpenTail, Error> {
        let turn = Arc::clone(&self.tail_turn).lock_owned().await;
        self.with_files(|options| Ok(OpenTail { writer: TailWriter::open(options)?, _turn: turn }))
            .await
    }

    /// The end of a frozen server's WAL with its tail.
    pub(super) async fn with_tail(&self, own: Report) -> Result<Report, Error> {
        let lsn = self.tail_after(&own).await?.map_or(own.lsn, |tail| tail.end());
        Ok(Report { lsn, ..own })
    }

    async fn tail_after(&self, own: &Report) -> Result<Option<Tail>, Error> {
        #[cfg(feature = "sabotage")]
        if crate::shared::sabotage::is("tail") {
            return Ok(None);
        }
        let _turn = self.tail_turn.lock().await;
        let own = own.clone();
        self.with_files(move |options| Tail::read(options, &own)).await
    }

    /// The seam with a node whose WAL is part of this history up to `end`. `None` in a cluster that
    /// never had tails.
    pub(crate) async fn seam_to_send(
        &self,
        history: (TimelineId, &[(TimelineId, Lsn)]),
        end: Lsn,
    ) -> Option<Seam> {
        let has_overlapped = self.cluster.borrow().has_overlapped;
        // Whoever has WAL of this timeline has compared what lies before it.
        let is_inherited = history.1.last().is_some_and(|(_, fork)| end <= *fork);
        if !has_overlapped || !is_inherited {
            return None;
        }
        let seam = self.seam(history, end).await;
        if seam.is_none() {
            tracing::warn!(%end, "cannot read the WAL to compare with a standby's (rule R28)");
        }
        seam
    }

    /// Whether this node has other bytes at the sender's seam, or cannot read its own.
    pub(crate) async fn differs_at(&self, own: &Report, theirs: &Seam) -> bool {
        #[cfg(feature = "sabotage")]
        if crate::shared::sabotage::is("seam") {
            return false;
        }
        self.seam((own.timeline, &own.forks), theirs.end).await.is_none_or(|ours| ours != *theirs)
    }

    async fn seam(
        &self,
        (timeline, forks): (TimelineId, &[(TimelineId, Lsn)]),
        end: Lsn,
    ) -> Option<Seam> {
        let (bytes, forks) = (self.wal_segment_bytes().await.ok()?, forks.to_vec());
        let read = move |options: &ServerOptions| {
            let wal = quorate_postgres::read_seam(options, (timeline, &forks), end, bytes);
            Ok(wal.map(|wal| Seam { end, digest: Sha256::digest(wal).into() }))
        };
        self.with_files(read).await.ok()?
    }

    async fn with_files<T: Send + 'static>(
        &self,
        work: impl FnOnce(&ServerOptions) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let options = Arc::clone(&self.options);
        let done = tokio::task::spawn_blocking(move || work(&options)).await;
        done.map_err(|error| Error::NotRunning(error.to_string()))?
    }
}

impl Database {
    /// Lets the running server replay its tail, before its promotion.
    ///
    /// A promotion reads `pg_wal` once more in most cases. But if it did not, a new timeline would begin
    /// without acknowledged commits.
    pub(crate) async fn replay_tail(&self, term: Term) -> Result<(), Error> {
        if !Tail::exists(&self.options) {
            return Ok(());
        }
        let Some(tail) = self.wal.tail_after(&self.frozen_end(term).await?).await? else {
            return Ok(());
        };
        // The server may have the beginning of a record that is torn in the tail.
        let from = self.whole_end().await?;
        let (end, deadline) = (tail.end(), clock::now() + PROMOTE_WAIT);
        let bytes = self.wal.wal_segment_bytes().await?;
        self.wal.with_files(move |options| tail.place(options, from, bytes)).await?;
        loop {
            let probe = self.admin.probe().await?;
            if probe.replayed >= Some(end) {
                tracing::info!(%from, %end, "replayed the WAL that only the tail had");
                return Ok(());
            }
            if clock::now() > deadline {
                return Err(Error::Timeout { what: "replaying the tail", after: PROMOTE_WAIT });
            }
            if probe.is_paused() {
                self.admin.pause_replay(false).await?;
            }
            // While it waits for its walreceiver, PostgreSQL does not look at its files.
            if probe.is_exhausted() {
                self.admin.terminate_walreceiver(FREEZE_WAIT).await?;
            }
            tokio::time::sleep(POSITION_POLL).await;
        }
    }
}
