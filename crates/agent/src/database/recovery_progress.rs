//! The progress of a server that works through the WAL on its disk: at its start, before its
//! promotion, or before it can follow a new writer.

use std::sync::Arc;

use quorate_core::Lsn;
use quorate_core::progress::Estimate;
use quorate_link::clock;
use quorate_postgres::limits::WORK_LOOK;
use quorate_postgres::{Work, last_segment_end};
use tokio::time::sleep;

use super::Database;

impl Database {
    /// Runs until dropped.
    pub(super) async fn watch_recovery(&self) {
        loop {
            quorate_tasks::tick(WORK_LOOK).await;
            if self.is_recovering() {
                self.follow_recovery().await;
                self.probes.recovery_progress.send_replace(None);
            }
        }
    }

    fn is_recovering(&self) -> bool {
        !self.probes.streams() && !self.probes.has_replayed_all()
    }

    async fn follow_recovery(&self) -> Option<()> {
        let segment_bytes = self.wal.wal_segment_bytes().await.ok()?;
        let options = Arc::clone(&self.options);
        let end = tokio::task::spawn_blocking(move || last_segment_end(&options, segment_bytes));
        let end = end.await.ok()??;
        let (mut estimate, mut first) = (Estimate::default(), Lsn(u64::MAX));
        let mut written = None;
        while self.is_recovering() {
            let work = Work::of(&self.options.data_dir).await;
            let of_replay = work.replaying(segment_bytes).and_then(|at| {
                // The server reads its checkpoint first, which lies after the start of replay.
                first = first.min(at);
                let bytes = (at.bytes_since(first), end.bytes_since(first));
                estimate.text("of WAL replayed", bytes, clock::now())
            });
            let has_written = written.replace(work.written).is_some_and(|it| it < work.written);
            let of_checkpoint = || format!("checkpoints have written {} MB", work.written >> 20);
            if let Some(text) = of_replay.or_else(|| has_written.then(of_checkpoint)) {
                self.probes.recovery_progress.send_replace(Some(text));
            }
            sleep(WORK_LOOK).await;
        }
        Some(())
    }
}
