//! WAL files on their way into a running standby's `pg_wal`.
//!
//! A walreceiver that has a segment open would go on writing into the replaced file. So the slow
//! download goes into a directory of its own, and only the renames need the stream to be closed.

use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;

use quorate_core::TimelineId;

use crate::base::files::{Opened, open, private_dir, remove_tree, replace, sync_dir};
use crate::base::limits::TIMELINES_RESERVED_MAX;
use crate::base::{Error, ServerOptions, User};
use crate::wal::timelines::RESERVED;

/// A directory within `pg_wal`, and so on the same file system.
pub struct StagedWal {
    opened: Opened,
    files: Vec<OsString>,
    owner: Option<User>,
}

impl StagedWal {
    /// Makes the directory anew.
    ///
    /// # Errors
    /// [`Error::Io`].
    pub fn begin(options: &ServerOptions) -> Result<Self, Error> {
        let path = options.data_dir.join("pg_wal/quorate-staged");
        remove_tree(&path)?;
        Ok(Self {
            opened: private_dir(&path, options.run_as.as_ref())?,
            files: Vec::new(),
            owner: options.run_as.clone(),
        })
    }

    /// The place for the files.
    pub fn path(&self) -> PathBuf {
        self.opened.join(".")
    }

    /// Makes the files durable, because replay changes pages that depend on them. Leaves out
    /// history files that the server has.
    ///
    /// # Errors
    /// [`Error::Io`].
    pub fn seal(&mut self, newest: TimelineId) -> Result<(), Error> {
        let dir = self.path();
        // PostgreSQL looks for the newest timeline only up to the first number without a file.
        for name in (2..newest.0.min(TIMELINES_RESERVED_MAX)).map(|n| format!("{n:08X}.history")) {
            if !dir.join(&name).exists() && !dir.join("..").join(&name).exists() {
                replace(&dir.join(name), RESERVED.as_bytes(), self.owner.as_ref())?;
            }
        }
        let is_history = |name: &OsString| name.as_encoded_bytes().ends_with(b".history");
        for entry in fs::read_dir(&dir).map_err(Error::io("read", &dir))? {
            let name = entry.map_err(Error::io("read", &dir))?.file_name();
            let (path, there) = (dir.join(&name), self.opened.join("..").join(&name));
            if !is_history(&name) || fs::read(there).ok() != fs::read(&path).ok() {
                open(&path).and_then(|file| file.sync_all()).map_err(Error::io("sync", &path))?;
                self.files.push(name);
            }
        }
        self.files.sort();
        Ok(())
    }

    /// Moves the sealed files into `pg_wal`. No walreceiver may be connected.
    ///
    /// # Errors
    /// [`Error::Io`].
    pub fn install(self) -> Result<(), Error> {
        let wal = self.opened.join("..");
        for name in &self.files {
            let to = wal.join(name);
            fs::rename(self.opened.join(name), &to).map_err(Error::io("rename into", &to))?;
        }
        sync_dir(&wal)
    }
}
