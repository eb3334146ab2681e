//! Looks for a moment in the WAL files of a standby.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, symlink};
use std::path::{Path, PathBuf};

use quorate_core::Lsn;
use quorate_wal::limits::DROP_SPAN_BYTES;
use quorate_wal::{Goal, NewTablespace, Reader, Search, Searched};

use crate::base::files::{make, open, private_dir};
use crate::base::limits::WAL_CHUNK;
use crate::base::{Error, ServerOptions};
use crate::wal::timelines;

/// The WAL that a copy of a standby replays.
pub(crate) struct WalFiles {
    /// Files that only the copy has, and reads first. The directory need not exist.
    pub(crate) fetched: PathBuf,
    /// The standby's `pg_wal`.
    pub(crate) own: PathBuf,
    pub(crate) segment_bytes: u64,
}

impl WalFiles {
    /// Searches up to the end of the WAL. `replayed` is the standby's position.
    pub(crate) fn search(&self, goal: Goal, replayed: Lsn) -> Result<Searched, Error> {
        let (size, files) = (self.segment_bytes, self.files()?);
        // A drop that has not committed yet may have begun in the replayed WAL.
        let earliest = replayed.0.saturating_sub(DROP_SPAN_BYTES) / size;
        let last = replayed.0.saturating_sub(1) / size;
        let first = (earliest..=last).rev().take_while(|n| files.contains_key(n)).last();
        let from = Lsn(first.unwrap_or(last) * size);
        let (mut reader, mut search) = (Reader::new(from, size), Search::new(goal, replayed));
        let (mut chunk, mut end) = (vec![0; WAL_CHUNK], replayed);
        'files: for path in (from.0 / size..).map_while(|number| files.get(&number)) {
            let mut file = open(path).map_err(Error::io("read", path))?;
            while let n @ 1.. = file.read(&mut chunk).map_err(Error::io("read", path))? {
                let pushed = reader.push(&chunk[..n], &mut |record| {
                    end = record.end;
                    search.see(record)
                });
                // A server's WAL ends with bytes that are no record.
                if !pushed.is_ok_and(|flow| flow.is_continue()) {
                    break 'files;
                }
            }
        }
        Ok(search.finish(end))
    }

    /// Lets the copy's replay make a tablespace in `place`, not in the standby's own directory.
    pub(crate) fn relocate(
        &self,
        new: &NewTablespace,
        copy: &ServerOptions,
        place: &Path,
    ) -> Result<(), Error> {
        let (size, owner) = (self.segment_bytes, copy.run_as.as_ref());
        let link = copy.data_dir.join("pg_tblspc").join(new.oid.to_string());
        // The standby may have replayed the record, and the copy replays it again.
        if link.symlink_metadata().is_err() {
            private_dir(place.parent().unwrap_or(place), owner)?;
            private_dir(place, owner)?;
            symlink(place, &link).map_err(Error::io("make", &link))?;
        }
        private_dir(&self.fetched, owner)?;
        for patch in &new.relocation {
            let Some(path) = self.files()?.remove(&(patch.at.0 / size)) else { continue };
            let mut original = open(&path).map_err(Error::io("read", &path))?;
            make(&self.fetched.join(path.file_name().unwrap_or_default()), owner, |file| {
                io::copy(&mut original, file)?;
                file.write_all_at(&[patch.byte], patch.at.0 % size)
            })?;
        }
        Ok(())
    }

    /// The file that PostgreSQL reads for each segment: that of the newest timeline.
    fn files(&self) -> Result<BTreeMap<u64, PathBuf>, Error> {
        let mut found = Vec::new();
        for dir in [&self.own, &self.fetched].into_iter().filter(|dir| dir.exists()) {
            let segments = timelines::segments(dir, self.segment_bytes)?.into_iter();
            found.extend(segments.map(|(name, number)| (number, dir.join(name))));
        }
        found.retain(|(number, path)| timelines::has_content(path, number * self.segment_bytes));
        // The sort is stable, so a fetched file replaces the standby's of the same name.
        found.sort_by(|(_, a), (_, b)| a.file_name().cmp(&b.file_name()));
        Ok(found.into_iter().collect())
    }
}
