//! The files of the server's WAL.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use quorate_core::report::Report;
use quorate_core::state::State;
use quorate_core::{Lsn, Term, TimelineId};
use quorate_postgres::{Error, ServerOptions};
use tokio::sync::watch;

use crate::shared::limits::{KEPT_TAIL_BYTES_MAX, KEPT_TAILS_MAX};

/// The server's `pg_wal`, and the tail beside it.
pub struct WalFiles {
    pub(super) options: Arc<ServerOptions>,
    pub(super) cluster: watch::Receiver<Arc<State>>,
    /// Locked while the tail is written or read.
    pub(super) tail_turn: Arc<tokio::sync::Mutex<()>>,
    /// Whether stale WAL was cleared since the server's start. Locked while that is done.
    pub(super) is_cleared: Arc<tokio::sync::Mutex<bool>>,
    segment_bytes: OnceLock<u64>,
}

impl WalFiles {
    pub(super) fn new(options: Arc<ServerOptions>, cluster: watch::Receiver<Arc<State>>) -> Self {
        Self {
            options,
            cluster,
            tail_turn: Arc::default(),
            is_cleared: Arc::default(),
            segment_bytes: OnceLock::new(),
        }
    }

    /// Remembers the size of the segments at the server's first start.
    pub(super) fn note_segment_bytes(&self, bytes: u64) {
        let _ = self.segment_bytes.set(bytes);
    }

    /// The size of the server's WAL segments, once it has been started.
    pub fn segment_bytes(&self) -> Option<u64> {
        self.segment_bytes.get().copied()
    }

    /// Where the WAL of incomplete data ends, from its control file. Rewound data is on the
    /// writer's history up to the position that the rewind recorded. A server that was stopped
    /// because it needed more WAL had replayed all of its own.
    pub(super) async fn incomplete_end(&self, term: Term) -> Result<Report, Error> {
        let control = quorate_postgres::read_control_data(&self.options).await?;
        let (timeline, lsn) = match control.min_recovery_timeline {
            TimelineId(0) => (control.timeline, control.redo),
            timeline => (timeline, control.min_recovery_end),
        };
        let forks = quorate_postgres::history(&self.options, timeline)?;
        Ok(Report { term, timeline, lsn, forks })
    }

    /// Where the WAL of a stopped server ends. `None` if its data needs more WAL than that.
    pub(super) async fn mute_end(&self) -> Result<Option<(TimelineId, Lsn)>, Error> {
        let control = quorate_postgres::read_control_data(&self.options).await?;
        if control.copy_begun > Lsn(0) {
            return Ok(None);
        }
        quorate_postgres::log_end(&self.options, &control).await
    }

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
