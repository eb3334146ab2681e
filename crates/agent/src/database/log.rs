//! The files of the server's WAL.

use std::path::PathBuf;
use std::sync::Arc;

use quorate_core::report::Report;
use quorate_core::{Lsn, Term, TimelineId};
use quorate_postgres::Error;

use super::Database;
use crate::shared::limits::{KEPT_TAIL_BYTES_MAX, KEPT_TAILS_MAX};

impl Database {
    /// Whether this server can send the WAL of this history from `from` on. Returns true if that is
    /// unclear: PostgreSQL then reports missing WAL itself.
    pub fn has_log(&self, from: Lsn, timeline: TimelineId, forks: &[(TimelineId, Lsn)]) -> bool {
        let Some(bytes) = self.segment_bytes.get().copied() else { return true };
        quorate_postgres::sends(&self.options, (timeline, forks), from, bytes).unwrap_or(true)
    }

    /// Where the WAL begins that the server asks for when it starts on incomplete data.
    pub async fn asks_from(&self, end: &Report) -> Result<Lsn, Error> {
        let control = quorate_postgres::read_control_data(&self.options).await?;
        let history = (end.timeline, end.forks.as_slice());
        Ok(quorate_postgres::asks_from(&self.options, &control, end.lsn, history))
    }

    /// The size of the server's WAL segments, also before its first start.
    pub(super) async fn wal_segment_bytes(&self) -> Result<u64, Error> {
        match self.segment_bytes() {
            Some(bytes) => Ok(bytes),
            None => Ok(quorate_postgres::read_control_data(&self.options).await?.segment_bytes),
        }
    }

    /// Prepares the first WAL file of a timeline that is about to arrive from `from` on. WAL that
    /// this node has acknowledged thereby stays readable, even if the server ends at any moment.
    pub async fn begin_timeline(&self, timeline: TimelineId, from: Lsn) -> Result<(), Error> {
        let bytes = self.wal_segment_bytes().await?;
        let options = self.options.clone();
        let begin = move || quorate_postgres::begin_timeline(&options, timeline, from, bytes);
        let begun = tokio::task::spawn_blocking(begin).await;
        if let Some(ancestor) = begun.map_err(|e| Error::NotRunning(e.to_string()))?? {
            tracing::info!(
                %timeline, %ancestor,
                "began the new timeline's first WAL segment with WAL from the ancestor timeline"
            );
        }
        Ok(())
    }

    /// Saves the diverged WAL that a rewind or a clone is about to remove, as somebody may want its
    /// commits. Keeps only the newest [`KEPT_TAILS_MAX`] such copies.
    pub async fn keep_tail(&self, term: Term, fork: Lsn) -> Result<PathBuf, Error> {
        let control = quorate_postgres::read_control_data(&self.options).await?;
        let home = self.options.data_dir.with_file_name("lost-log");
        let to = home.join(format!("before-term-{term}"));
        let bytes = control.segment_bytes;
        let path = to.clone();
        let options = Arc::clone(&self.options);
        let copy = move || -> Result<(), Error> {
            let most = ((KEPT_TAIL_BYTES_MAX / bytes).max(1) as usize, KEPT_TAILS_MAX);
            quorate_postgres::keep_log(&options, fork, &to, most, bytes)
        };
        let kept = tokio::task::spawn_blocking(copy).await;
        kept.map_err(|e| Error::NotRunning(e.to_string()))??;
        Ok(path)
    }
}
