//! Looks for a moment in the WAL files of a standby.

use std::io;
use std::os::unix::fs::{FileExt, symlink};
use std::path::{Path, PathBuf};

use quorate_core::backup::Lineage;
use quorate_core::{Lsn, TimelineId};
use quorate_wal::limits::DROP_SPAN_BYTES;
use quorate_wal::{Goal, NewTablespace, Search, Searched};

use crate::base::files::{make, open, private_dir};
use crate::base::{Error, ServerOptions};
use crate::wal::timelines;
use crate::wal::wal_dir::WalDir;
use crate::wal::wal_scan::WalScan;

/// The WAL that a copy of a standby replays.
pub(crate) struct WalFiles {
    /// Files that only the copy has, and reads first. The directory need not exist.
    pub(crate) fetched: PathBuf,
    /// The standby's `pg_wal`.
    pub(crate) own: PathBuf,
    wal: WalDir,
}

impl WalFiles {
    /// `fetched_timeline` is that in which the fetched WAL ends, if there is any.
    pub(crate) fn open(
        standby: &ServerOptions,
        fetched: PathBuf,
        fetched_timeline: Option<TimelineId>,
        segment_bytes: u64,
    ) -> Result<Self, Error> {
        let own = standby.data_dir.join("pg_wal");
        let timeline = match fetched_timeline {
            Some(timeline) => timeline,
            None => timelines::held(&standby.data_dir, Lsn(u64::MAX), segment_bytes)?,
        };
        let forks = timelines::forks_in(&fetched, timeline)
            .or_else(|_| timelines::forks_in(&own, timeline))?;
        let wal = WalDir::new(own.clone(), Lineage { timeline, forks }, segment_bytes);
        Ok(Self { wal: wal.after(&[&fetched]), fetched, own })
    }

    /// Searches up to the end of the WAL. `replayed` is the standby's position.
    pub(crate) fn search(&self, goal: Goal, replayed: Lsn) -> Result<Searched, Error> {
        let size = self.wal.history.segment_bytes;
        // A drop that has not committed yet may have begun in the replayed WAL.
        let earliest = replayed.0.saturating_sub(DROP_SPAN_BYTES) / size;
        let last = replayed.0.saturating_sub(1) / size;
        let is_there = |number: &u64| self.wal.file_at(Lsn(number * size)).is_some();
        let first = (earliest..=last).rev().take_while(is_there).last().unwrap_or(last);
        let mut scan = WalScan::new(self.wal.clone(), Lsn(first * size));
        let mut search = Search::new(goal, replayed);
        scan.visit(Lsn(u64::MAX), |record| search.see(record.clone()))?;
        Ok(search.finish(scan.last.map_or(replayed, |record| record.end)))
    }

    /// Lets the copy's replay make a tablespace in `place`, not in the standby's own directory.
    pub(crate) fn relocate(
        &self,
        new: &NewTablespace,
        copy: &ServerOptions,
        place: &Path,
    ) -> Result<(), Error> {
        let (size, owner) = (self.wal.history.segment_bytes, copy.run_as.as_ref());
        let link = copy.data_dir.join("pg_tblspc").join(new.oid.to_string());
        // The standby may have replayed the record, and the copy replays it again.
        if link.symlink_metadata().is_err() {
            private_dir(place.parent().unwrap_or(place), owner)?;
            private_dir(place, owner)?;
            symlink(place, &link).map_err(Error::io("make", &link))?;
        }
        private_dir(&self.fetched, owner)?;
        for patch in &new.relocation {
            let Some((path, _)) = self.wal.file_at(patch.at) else { continue };
            let mut original = open(&path).map_err(Error::io("read", &path))?;
            make(&self.fetched.join(path.file_name().unwrap_or_default()), owner, |file| {
                io::copy(&mut original, file)?;
                file.write_all_at(&[patch.byte], patch.at.0 % size)
            })?;
        }
        Ok(())
    }
}
