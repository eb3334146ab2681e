//! The local server's patches, copies and bookmarks.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_core::Lsn;
use quorate_core::human_readable::bytes;
use quorate_core::node::Server;
use quorate_postgres::transfer::{Moved, Step};
use quorate_postgres::{Error, Mode, Settings, clone_at_rate, copy_dir};

use super::Database;
use crate::shared::background::Task;
use crate::shared::causes::describe;
use crate::shared::limits::DATA_LOOK;

impl Database {
    /// Patches the diverged data through the copy relay. Returns whether it had diverged.
    pub(crate) async fn patch(&self, progress: impl FnMut(Step)) -> Result<bool, Error> {
        // A clean shutdown would write diverged pages, and remove WAL that a bookmark needs.
        self.server.stop(Mode::Immediate).await;
        self.directory.discard_unlogged().await;
        let transfers = self.transfers.with(self.damage.on_damage());
        let moved = transfers.patch(&copy_dir(&self.options), progress).await?;
        Ok(moved.map(|moved| log("patched", moved)).is_some())
    }

    /// Copies the whole database through the copy relay.
    pub(crate) async fn copy(
        &self,
        settings: &Settings,
        mut progress: impl FnMut(Step),
    ) -> Result<(), Error> {
        self.directory.before_copy().await?;
        let writer = copy_dir(&self.options);
        let rate = self.cluster.borrow().document().clone_max_rate_mb;
        let on_damage = self.damage.on_damage();
        match Box::pin(self.transfers.with(on_damage).copy(
            (&writer, rate),
            settings,
            &mut progress,
        ))
        .await
        {
            Err(Error::Doubt(why)) => {
                tracing::warn!(%why, "copying with pg_basebackup, which cannot continue later");
                clone_at_rate(
                    &self.options,
                    settings,
                    &writer,
                    (rate, on_damage),
                    copied(progress),
                )
                .await?;
            }
            moved => log("copied", moved?),
        }
        self.directory.after_copy()
    }

    /// Where the WAL of the newest bookmark begins. A patch needs it if the next one lies after the fork.
    pub(crate) fn bookmarked_wal(&self) -> Option<Lsn> {
        Some(Lsn(self.bookmarked_wal.load(Ordering::Relaxed))).filter(|from| from.0 > 0)
    }

    /// Saves a bookmark for each checkpoint, until the process ends.
    pub(crate) async fn keep_bookmarks(self: Arc<Self>) {
        let mut has_failed = false;
        loop {
            quorate_tasks::tick(DATA_LOOK).await;
            let saved = match self.probes.fact() {
                Server::Standby | Server::Writer(_) => {
                    self.transfers.bookmark(Some(&self.admin)).await
                }
                Server::Down | Server::Starting | Server::Hung => Ok(None),
            };
            self.background.note(Task::Bookmark, &saved.as_ref().map_err(describe));
            if let (Err(error), false) =
                (&saved, std::mem::replace(&mut has_failed, saved.is_err()))
            {
                let error = describe(error);
                tracing::warn!(
                    error,
                    "cannot save a bookmark: after a failover, this node may need a copy"
                );
            }
            self.bookmarked_wal
                .store(saved.ok().flatten().unwrap_or_default().0, Ordering::Relaxed);
        }
    }
}

/// For programs that report only their bytes.
pub(crate) fn copied(mut progress: impl FnMut(Step)) -> impl FnMut(u64, u64) {
    move |done, total| progress(Step::Bytes("copied", done, total))
}

fn log(verb: &str, Moved { files, wal, end }: Moved) {
    tracing::info!(%end, "{verb} the data directory: fetched {} of files and {} of WAL", bytes(files), bytes(wal));
}
