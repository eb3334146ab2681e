//! Runs a restored server: unpacks a backup, and replays the archive's WAL up to a target.

use std::sync::Arc;
use std::time::Duration;

use quorate_backup::{Feeder, Store, Unpack};
use quorate_core::backup::{BackupRecord, Listing};
use quorate_core::{Lsn, TimelineId};
use quorate_link::clock;
use quorate_postgres::{Past, ServerOptions, Target};

use super::{Failure, apart};

/// The source and the destination of a restore.
#[derive(Debug)]
pub struct Restore {
    /// The archive.
    pub store: Arc<dyn Store>,
    /// The archive's contents. Replay follows their history.
    pub listing: Listing,
    /// The backup to begin with.
    pub backup: BackupRecord,
    /// The server, whose directories exist and are empty.
    pub options: ServerOptions,
    /// Where replay ends; `None`: at the end of the archive.
    pub target: Option<Target>,
    /// The timeline that the server begins at the end; `None`: the next one.
    pub timeline: Option<TimelineId>,
    /// Whether a node's server runs on this host, and needs the memory.
    pub is_beside_node: bool,
}

/// The progress of a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// Bytes of the backup that are unpacked, and all of them.
    Copying(u64, u64),
    /// The backup is unpacked, after this time.
    Copied(Duration),
    /// The position that is replayed, and the bytes of WAL from there to the end of the archive.
    Replaying(Lsn, u64),
}

impl Restore {
    /// Runs the restore in a thread of its own, which ends when the restore succeeds or fails. The
    /// restored server outlives this process. Returns the server, and the time that unpacking took.
    ///
    /// # Errors
    /// The failure and a remedy.
    pub async fn run(
        self,
        report: impl FnMut(Stage) + Send + 'static,
    ) -> Result<(Past, Duration), String> {
        apart(move || Ok(self.blocking(report))).await?
    }

    fn blocking(self, mut report: impl FnMut(Stage)) -> Result<(Past, Duration), String> {
        let Self { store, listing, backup, options, target, timeline, is_beside_node } = self;
        let began = clock::now();
        let owner = options.run_as.as_ref().map(|user| (user.uid, user.gid));
        let tablespaces = options.data_dir.with_file_name("tablespaces");
        let (data, bin_dir) = (options.data_dir.clone(), options.install.bin_dir.clone());
        let into = Unpack { data, tablespaces, owner, bin_dir };
        let copying = |done, total| report(Stage::Copying(done, total));
        quorate_backup::unpack(&*store, &listing, &backup, &into, copying)
            .map_err(Failure::from)?;
        let copied = clock::now().since(began);
        report(Stage::Copied(copied));
        let (wal, lineage) = (options.data_dir.join("pg_wal"), listing.lineage.clone());
        let feeder = Feeder::new(store, &listing, lineage, backup.from, wal, owner);
        let mut feeder = feeder.map_err(Failure::from)?;
        if let Some(timeline) = timeline {
            quorate_postgres::reserve_timelines(&options, timeline).map_err(explain)?;
        }
        if is_beside_node {
            quorate_postgres::spare_memory(&options).map_err(explain)?;
        }
        let feed = |replayed: Lsn| match feeder.place(replayed) {
            Ok(placed) => Ok(placed.all),
            Err(e) => Err(quorate_postgres::Error::Past { reason: causes(&e), hint: e.hint() }),
        };
        let timeline = listing.lineage.timeline;
        let end = listing.wal.newest(timeline).unwrap_or_default();
        let replaying = |at: Lsn| report(Stage::Replaying(at, end.bytes_since(at)));
        let (options, target, from) = (&options, target.as_ref(), backup.from);
        let restore = quorate_postgres::Restore { options, target, timeline, from };
        // The feeder blocks for as long as the archive does.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|e| format!("cannot start the restore: {e}"))?;
        let past = runtime.block_on(quorate_postgres::restore(&restore, feed, replaying));
        Ok((past.map_err(explain)?, copied))
    }
}

/// An error of the server, with its causes and what to do.
pub(super) fn explain(error: quorate_postgres::Error) -> String {
    format!("{}. {}", causes(&error), error.hint())
}

fn causes(error: &dyn std::error::Error) -> String {
    let all = std::iter::successors(Some(error), |error| error.source());
    all.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
