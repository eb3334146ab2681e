//! The WAL that the archive has beyond a stopped node's. The node's next start replays it.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use quorate_backup::{Access, Catalog, Feeder, Store};
use quorate_core::backup::Listing;
use quorate_core::human_readable::bytes;
use quorate_core::limits::FORCED_EPOCH_TIMELINES;
use quorate_core::state::State;
use quorate_core::{Lsn, TimelineId};
use quorate_postgres::{ControlData, StagedWal, WalDir, WalScan};

use super::copies::{Local, Remark};
use crate::cli::archive::{failed, reason};

/// Longest wait for the archive's listing. Its file server may be among the lost hosts.
const LISTING_WAIT: Duration = Duration::from_secs(120);

/// WAL that continues the node's without a gap.
pub(super) struct Archived {
    store: Arc<dyn Store>,
    listing: Listing,
    until: Lsn,
}

impl Archived {
    /// Lists the cluster's folder below `to`, and describes it in `remarks`.
    pub(super) async fn find(
        to: &str,
        access: Access,
        state: &State,
        local: &Local,
        remarks: &mut Vec<Remark>,
    ) -> Option<Self> {
        let (to, folder) = (to.trim_end_matches('/'), state.archive_folder());
        let place = format!("{to}/{folder}");
        let loss = |place: &str, what: &str| {
            Remark::Loss(format!(
                "The archive {what}. `quorate init --from-archive {place}` makes a new cluster of it."
            ))
        };
        let (store, catalog, upgraded) = match list(to.to_owned(), folder.to_owned(), access).await
        {
            Ok(listed) => listed,
            Err(why) => {
                remarks.push(Remark::Loss(format!("The archive {place} cannot be read: {why}.")));
                return None;
            }
        };
        remarks.extend(
            upgraded.map(|it| loss(&format!("{to}/{it}"), "goes on in another major version")),
        );
        let (end, listing) = (catalog.end(), catalog.listing);
        let (history, last, own) = (&listing.lineage, &local.wal.last, local.wal.timeline());
        let reach = format!("has WAL up to {end} (timeline {})", history.timeline);
        if (history.timeline, end) <= (own, last.end) {
            remarks.push(Remark::Note("The archive has no later WAL.".to_owned()));
            return None;
        }
        let ControlData { min_recovery_end, min_recovery_timeline, system_id, .. } = local.control;
        // Rewound data has pages from beyond its WAL.
        let continues = history.holds(own, last.end)
            && (min_recovery_end <= last.end
                || history.holds(min_recovery_timeline, min_recovery_end));
        let other_epoch = state.authority.timeline_max.0.saturating_add(FORCED_EPOCH_TIMELINES);
        if !continues || listing.record.system_id != system_id || history.timeline.0 > other_epoch {
            remarks.push(loss(&place, &format!("{reach}, of another history than this node's")));
            return None;
        }
        let until = listing.wal.whole_until(history, last.at).max(last.end);
        if until < end {
            remarks.push(loss(&place, &format!("{reach}, but a gap after {until}")));
        }
        (until > last.end).then(|| {
            remarks.push(Remark::Note(format!(
                "The archive has {} of later WAL, up to {until}, which this node will replay.",
                bytes(until.bytes_since(last.end))
            )));
            Self { store, listing, until }
        })
    }

    /// Where it ends.
    pub(super) fn end(&self) -> (TimelineId, Lsn) {
        let history = &self.listing.lineage;
        let ancestor = history.forks.iter().find(|(_, end)| self.until <= *end);
        (ancestor.map_or(history.timeline, |(it, _)| *it), self.until)
    }

    /// Downloads and checks all of it, and only then moves it into `pg_wal`. Blocks.
    pub(super) fn fetch(&self, local: &Local) -> Result<()> {
        let mut staged = StagedWal::begin(&local.options)?;
        // A failed download may have filled the disk.
        self.stage(local, &mut staged).inspect_err(|_| drop(StagedWal::begin(&local.options)))?;
        Ok(staged.install()?)
    }

    fn stage(&self, local: &Local, staged: &mut StagedWal) -> Result<()> {
        let (store, from) = (Arc::clone(&self.store), local.wal.last.at);
        // PostgreSQL must not wait for a timeline that begins after a gap.
        let (timeline, mut history) = (self.end().0, self.listing.lineage.clone());
        history.forks.retain(|(ancestor, _)| *ancestor < timeline);
        history.timeline = timeline;
        let owner = local.options.run_as.as_ref().map(|user| (user.uid, user.gid));
        let feeder = Feeder::new(store, &self.listing, history.clone(), from, staged.path(), owner);
        feeder.and_then(|mut feeder| feeder.place(self.until)).map_err(failed)?;
        let wal = WalDir::new(staged.path(), history, local.control.segment_bytes);
        let mut scan = WalScan::new(wal, from);
        ensure!(
            local.wal.is_part_of(&scan)?,
            "the archive has other WAL at {from} than this node, as if a copy of the cluster wrote it"
        );
        scan.read_to(self.until)?;
        if let Some(invalid) = scan.invalid {
            bail!("the archive is damaged: {invalid}");
        }
        local.check_reaches(scan.last.context("the archive lacks WAL that it has listed")?.end)?;
        Ok(staged.seal(timeline)?)
    }
}

/// Also returns the newest folder that a major upgrade has begun since.
async fn list(
    to: String,
    folder: String,
    access: Access,
) -> Result<(Arc<dyn Store>, Catalog, Option<String>), String> {
    let listed = quorate_backup::apart(move || {
        let store = quorate_backup::open(&to, &folder, &access)?;
        let catalog = quorate_backup::catalog(&*store)?;
        // The credentials may be good for this folder only.
        let upgraded = quorate_backup::upgrades(&to, &folder, &access).unwrap_or_default().pop();
        Ok((store, catalog, upgraded.map(|it| it.folder)))
    });
    let listed = tokio::time::timeout(LISTING_WAIT, listed).await;
    listed.map_err(|_| "it does not answer")?.map_err(|error| reason(&error))
}
