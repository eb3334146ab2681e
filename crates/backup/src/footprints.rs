//! Reads what the archived WAL after a backup touches: for a partial restore, and to find a mistake.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

use quorate_core::Lsn;
use quorate_core::backup::{BackupRecord, Listing};
use quorate_wal::{Changes, Committed, LeftOut, Relation};

use crate::index::{Index, relation_of};
use crate::scan::Scan;
use crate::{Error, Plan, Store};

/// Gives each commit from a backup's beginning on to `see`, until that breaks or the WAL has a gap. Returns
/// the end of the last record that was read. `progress` receives the position.
///
/// # Errors
/// [`Error::Damaged`], [`Error::Store`].
pub fn commits(
    store: &dyn Store,
    listing: &Listing,
    backup: &BackupRecord,
    progress: &dyn Fn(Lsn),
    mut see: impl FnMut(Committed) -> ControlFlow<()>,
) -> Result<Lsn, Error> {
    let mut changes = Changes::default();
    let scan = Scan { store, listing, lineage: &listing.lineage, progress };
    scan.footprints(backup.from..Lsn(u64::MAX), |record| {
        changes.see(record).map_or(ControlFlow::Continue(()), &mut see)
    })
}

impl Plan {
    /// Leaves these relations out, unless the WAL has a record that may need them.
    ///
    /// # Errors
    /// [`Error::Damaged`], [`Error::Store`].
    pub fn leave_out(
        &mut self,
        store: &dyn Store,
        listing: &Listing,
        relations: BTreeSet<Relation>,
        progress: &dyn Fn(Lsn),
    ) -> Result<(), Error> {
        let mut left_out = LeftOut::new(relations);
        if !left_out.relations().is_empty() {
            let scan = Scan { store, listing, lineage: &listing.lineage, progress };
            let see = |record| left_out.see(&record, listing.record.segment_bytes);
            if scan.footprints(self.backup.from..self.stop.end, see)? < self.stop.end {
                left_out = LeftOut::default();
            }
        }
        self.left_out = Arc::new(left_out);
        Ok(())
    }

    /// Whether the restored server lacks some relations.
    pub fn is_partial(&self) -> bool {
        !self.left_out.relations().is_empty()
    }

    /// The bytes of a backup's large files that the restore leaves out.
    pub fn bytes_left_out(&self, store: &dyn Store, backup: &BackupRecord) -> u64 {
        let index = if self.is_partial() { Index::of(store, backup) } else { Index::default() };
        let files = index.large.iter().flat_map(|(tar, all)| all.iter().map(move |it| (tar, it)));
        let left_out = files.filter(|(tar, file)| {
            let relation = relation_of(&crate::contents::full_path(tar, &file.path));
            relation.is_some_and(|it| self.left_out.relations().contains(&it))
        });
        left_out.map(|(_, file)| file.after.content - file.begin).sum()
    }
}
