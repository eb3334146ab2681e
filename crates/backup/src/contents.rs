//! Reads a backup's files, each checked against PostgreSQL's manifest.
//!
//! PostgreSQL sends one tar archive for each tablespace and lists the files in the order in which
//! it sends them. So the manifest determines the next archive, and both are read side by side.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use quorate_core::backup::{BackupRecord, Object};
use tar::{Archive, Entry, EntryType};

use crate::codec::Unpacker;
use crate::limits::{CHUNK, WRITE_BACK_BYTES};
use crate::listing::plain_name;
use crate::manifest::{Listed, Manifest};
use crate::unpack::Target;
use crate::{Error, Store};

/// The manifest's object in a backup.
pub(crate) const MANIFEST: &str = "backup_manifest.zst";

/// The object of the data directory itself.
pub(crate) const BASE: &str = "base.tar.zst";

/// The suffix of a backup's tar archives.
pub(crate) const TAR: &str = ".tar.zst";

/// Totals of the files that were read.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Counted {
    pub(crate) files: u64,
    pub(crate) bytes: u64,
}

pub(crate) struct Contents<'a, 'b, S> {
    store: &'a dyn Store,
    backup: &'a BackupRecord,
    manifest: Manifest,
    /// Where the files go; `None`: nowhere, they are only checked.
    target: Option<&'a mut Target<'b>>,
    counted: Counted,
    /// Receives the bytes read so far, and the total.
    progress: S,
}

impl<'a, 'b, S: FnMut(u64, u64)> Contents<'a, 'b, S> {
    /// Reads all of a backup.
    ///
    /// # Errors
    /// [`Error::Damaged`] at the first file that is not as the manifest lists it.
    pub(crate) fn read(
        store: &'a dyn Store,
        backup: &'a BackupRecord,
        mut target: Option<&'a mut Target<'b>>,
        progress: S,
    ) -> Result<Counted, Error> {
        let copy = target.as_mut().map(|target| target.manifest()).transpose()?;
        let manifest = Manifest::open(store, &part(backup, MANIFEST), copy)?;
        let mut this =
            Self { store, backup, manifest, target, counted: Counted::default(), progress };
        let archives = backup.files.keys().filter(|name| name.ends_with(TAR));
        let mut archives: BTreeSet<&str> = archives.map(String::as_str).collect();
        while let Some(listed) = this.manifest.peek() {
            let archive = this.archive_of(&listed.path);
            if !archives.remove(archive.as_str()) {
                let reason = format!("{} is missing", listed.path.display());
                return Err(this.damaged(&archive, reason));
            }
            this.unpack(&archive)?;
        }
        // Tablespaces without a file.
        for archive in archives {
            this.unpack(archive)?;
        }
        Ok(this.counted)
    }

    fn archive_of(&self, path: &Path) -> String {
        let space = path.strip_prefix("pg_tblspc").ok().and_then(|p| p.iter().next()?.to_str());
        match space.filter(|oid| self.backup.tablespaces.contains_key(*oid)) {
            Some(oid) => format!("{oid}{TAR}"),
            None => BASE.to_owned(),
        }
    }

    fn damaged(&self, file: &str, reason: impl Into<String>) -> Error {
        Error::Damaged { place: self.store.place(&part(self.backup, file)), reason: reason.into() }
    }

    fn unpack(&mut self, archive: &str) -> Result<(), Error> {
        let space = archive.strip_suffix(TAR).filter(|_| archive != BASE);
        let content = Unpacker::large(self.store, &part(self.backup, archive))?;
        let place = content.place.clone();
        let failed = |e: io::Error| Error::reading(&place, e);
        let mut tar = Archive::new(content);
        for entry in tar.entries().map_err(failed)? {
            let entry = entry.map_err(failed)?;
            let name = entry.path_bytes().into_owned();
            let Some(path) = inside(&name) else {
                let name = String::from_utf8_lossy(&name);
                return Err(self.damaged(archive, format!("{name} is outside of the directory")));
            };
            let mode = entry.header().mode().map_err(failed)?;
            let is_tablespace = self.is_tablespace(space, &path);
            match entry.header().entry_type() {
                EntryType::Regular => self.file((archive, space), entry, &path, mode)?,
                // The target links the tablespaces of the backup's record.
                EntryType::Directory | EntryType::Symlink if is_tablespace => {}
                // A tablespace created during the backup has no files here: replay creates it.
                EntryType::Symlink if space.is_none() && is_link_of_tablespace(&path) => {}
                EntryType::Directory => {
                    if let Some(target) = &mut self.target {
                        target.folder(space, &path, mode)?;
                    }
                }
                kind => {
                    let reason = format!("{} has the file type {kind:?}", path.display());
                    return Err(self.damaged(archive, reason));
                }
            }
        }
        // The checksum is verified only at the object's end.
        io::copy(&mut tar.into_inner(), &mut io::sink()).map(drop).map_err(failed)
    }

    /// Whether a tablespace begins there. `pg_tblspc` has a link for each, or a directory for one that was
    /// made within the data directory.
    fn is_tablespace(&self, space: Option<&str>, path: &Path) -> bool {
        let oid = path.strip_prefix("pg_tblspc").ok().and_then(Path::to_str);
        space.is_none() && oid.is_some_and(|oid| self.backup.tablespaces.contains_key(oid))
    }

    fn file(
        &mut self,
        (archive, space): (&str, Option<&str>),
        mut entry: Entry<'_, Unpacker>,
        path: &Path,
        mode: u32,
    ) -> Result<(), Error> {
        let full = match space {
            Some(oid) => Path::new("pg_tblspc").join(oid).join(path),
            None => path.to_owned(),
        };
        let listed = self.manifest.take()?.filter(|listed| listed.path == full);
        let Some(Listed { size, checksum, .. }) = listed else {
            let reason = format!("{} is not where the manifest lists it", full.display());
            return Err(self.damaged(archive, reason));
        };
        let mut out = match &mut self.target {
            Some(target) => Some(target.file(space, path, mode)?),
            None => None,
        };
        let (mut sum, mut bytes, mut buf) = (0, 0, vec![0; CHUNK]);
        loop {
            let n = match io::Read::read(&mut entry, &mut buf) {
                Ok(0) => break,
                Ok(n) => n,
                Err(e) => {
                    return Err(Error::reading(&self.store.place(&part(self.backup, archive)), e));
                }
            };
            sum = crc32c::crc32c_append(sum, &buf[..n]);
            bytes += n as u64;
            if let Some((path, file)) = &mut out {
                file.write_all(&buf[..n]).map_err(Error::io("write", path))?;
                if bytes % WRITE_BACK_BYTES < n as u64 {
                    // On Linux this starts the write of dirty pages, which shortens the final sync.
                    let _ = rustix::fs::fadvise(&*file, 0, None, rustix::fs::Advice::DontNeed);
                }
            }
            self.counted.bytes += n as u64;
            (self.progress)(self.counted.bytes, self.backup.bytes);
        }
        if bytes != size || checksum.is_some_and(|checksum| checksum != sum) {
            let reason = format!("{} does not match PostgreSQL's manifest", full.display());
            return Err(self.damaged(archive, reason));
        }
        self.counted.files += 1;
        Ok(())
    }
}

fn is_link_of_tablespace(path: &Path) -> bool {
    let oid = path.strip_prefix("pg_tblspc").ok().and_then(Path::to_str);
    oid.is_some_and(|oid| !oid.is_empty() && oid.bytes().all(|b| b.is_ascii_digit()))
}

/// The object of a backup's file.
pub(crate) fn part(backup: &BackupRecord, file: &str) -> String {
    plain_name(&Object::Part { backup: backup.id, file: file.to_owned() })
}

/// A path without `./`; `None` when it leads out of its directory.
fn inside(name: &[u8]) -> Option<PathBuf> {
    let parts = Path::new(OsStr::from_bytes(name)).components();
    let parts = parts.filter(|part| *part != Component::CurDir);
    let plain = |part| match part {
        Component::Normal(name) => Some(name),
        _ => None,
    };
    let path: PathBuf = parts.map(plain).collect::<Option<_>>()?;
    (path != Path::new("")).then_some(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_stay_inside() {
        assert_eq!(inside(b"./pg_wal/archive_status/"), Some("pg_wal/archive_status".into()));
        for outside in [&b"../x"[..], b"/etc/passwd", b"a/../../x", b"", b"./"] {
            assert_eq!(inside(outside), None);
        }
    }
}
