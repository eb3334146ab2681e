//! Reads a backup's files, each checked against PostgreSQL's manifest.
//!
//! PostgreSQL sends one tar archive for each tablespace and lists the files in the order in which
//! it sends them. So the manifest determines the next archive, and both are read side by side.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};

use quorate_core::backup::{BackupRecord, Object};
use tar::{Archive, Entry, EntryType};

use crate::codec::{Offset, Unpacker};
use crate::index::{Index, relation_of};
use crate::journal::{Done, Mark};
use crate::large_files::LargeFile;
use crate::limits::{CHUNK, WRITE_BACK_BYTES};
use crate::listing::plain_name;
use crate::manifest::{Listed, Manifest};
use crate::store::Fingerprint;
use crate::unpack::Target;
use crate::{Error, Store};

/// The manifest's object in a backup.
pub(crate) const MANIFEST: &str = "backup_manifest.zst";

/// The object of the data directory itself.
pub(crate) const BASE: &str = "base.tar.zst";

/// The suffix of a backup's tar archives.
pub(crate) const TAR: &str = ".tar.zst";

/// Entries of a tar file begin at multiples of this.
pub(crate) const TAR_BLOCK: u64 = 512;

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
    /// Empty unless the target leaves files out.
    large: BTreeMap<String, Vec<LargeFile>>,
    counted: Counted,
    /// Receives the bytes read so far, and the total.
    progress: S,
}

impl<'a, 'b, S: FnMut(u64, u64)> Contents<'a, 'b, S> {
    /// Reads all of a backup, apart from what an interrupted target has already.
    ///
    /// # Errors
    /// [`Error::Damaged`] at the first file that is not as the manifest lists it.
    pub(crate) fn read(
        store: &'a dyn Store,
        backup: &'a BackupRecord,
        mut target: Option<&'a mut Target<'b>>,
        mut progress: S,
    ) -> Result<Counted, Error> {
        let done = match target.as_mut().filter(|target| target.is_continued) {
            Some(target) => target.rewind(intact_files(store, backup, target, &mut progress)?)?,
            None => Done::default(),
        };
        let copy = target.as_mut().map(|target| target.manifest()).transpose()?;
        let manifest = Manifest::open(store, &part(backup, MANIFEST), copy)?;
        let is_partial = target.as_ref().is_some_and(|it| !it.into.left_out.relations().is_empty());
        let large = if is_partial { Index::of(store, backup).large } else { BTreeMap::new() };
        let mut this =
            Self { store, backup, manifest, target, large, counted: Counted::default(), progress };
        let archives = backup.files.keys().filter(|name| name.ends_with(TAR));
        let mut archives: BTreeSet<&str> = archives.map(String::as_str).collect();
        if let Some(mark) = done.mark {
            while this.counted.files < mark.files
                && let Some(listed) = this.manifest.take()?
            {
                this.counted.files += 1;
                this.counted.bytes += listed.size;
            }
            archives.retain(|archive| !done.archives.contains(*archive));
            this.unpack_from(&mark)?;
        }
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
        locate(self.backup, path).0.map_or(BASE.to_owned(), |oid| format!("{oid}{TAR}"))
    }

    fn damaged(&self, file: &str, reason: impl Into<String>) -> Error {
        Error::Damaged { place: self.store.place(&part(self.backup, file)), reason: reason.into() }
    }

    fn mark(&mut self, mark: Mark) -> Result<(), Error> {
        self.target.as_mut().map_or(Ok(()), |target| target.mark(mark))
    }

    fn unpack(&mut self, archive: &str) -> Result<(), Error> {
        let start =
            Mark { archive: archive.to_owned(), files: self.counted.files, ..Mark::default() };
        self.mark(start.clone())?;
        self.unpack_from(&start)
    }

    fn unpack_from(&mut self, start: &Mark) -> Result<(), Error> {
        let mut next = self.read_entries(start)?;
        while let Some(frame) = next {
            next = self.read_entries(&Mark { frame, entry: frame.content, ..start.clone() })?;
        }
        Ok(())
    }

    fn is_left_out(&self, full: &str) -> bool {
        let left_out = self.target.as_ref().map(|target| target.into.left_out.relations());
        left_out.is_some_and(|all| {
            !all.is_empty() && relation_of(full).is_some_and(|it| all.contains(&it))
        })
    }

    /// Passes over the large files from this position on that are left out. Returns the frame after them.
    fn skip(&mut self, archive: &str, mut at: u64) -> Result<Option<Offset>, Error> {
        let mut after = None;
        loop {
            let all = self.large.get(archive).map_or(&[][..], Vec::as_slice);
            let Ok(index) = all.binary_search_by_key(&at, |file| file.begin) else {
                return Ok(after);
            };
            let (full, frame) = (full_path(archive, &all[index].path), all[index].after);
            let is_next =
                self.manifest.peek().is_some_and(|listed| listed.path == Path::new(&full));
            if !is_next || !self.is_left_out(&full) {
                return Ok(after);
            }
            self.counted.bytes += self.manifest.take()?.map_or(0, |listed| listed.size);
            self.counted.files += 1;
            (at, after) = (frame.content, Some(frame));
        }
    }

    /// Reads up to the end of the tar file, or to a large file that is left out. Returns where to go on.
    fn read_entries(&mut self, start: &Mark) -> Result<Option<Offset>, Error> {
        let archive = start.archive.as_str();
        let space = archive.strip_suffix(TAR).filter(|_| archive != BASE);
        let mut content = Unpacker::at_frame(self.store, &part(self.backup, archive), start.frame)?;
        // Reading ahead would fetch the files that a partial restore passes over.
        if self.large.is_empty() {
            content = content.in_parallel()?;
        }
        let place = content.place.clone();
        let failed = |e: io::Error| Error::reading(&place, e);
        let before = start.entry.saturating_sub(start.frame.content);
        io::copy(&mut (&mut content).take(before), &mut io::sink()).map_err(failed)?;
        let (frame, mut marked) = (Cell::new(start.frame), start.frame);
        let mut tar = Archive::new(Watched { content, frame: &frame });
        for entry in tar.entries().map_err(failed)? {
            let entry = entry.map_err(failed)?;
            let name = entry.path_bytes().into_owned();
            let Some(path) = inside(&name) else {
                let name = String::from_utf8_lossy(&name);
                return Err(self.damaged(archive, format!("{name} is outside of the directory")));
            };
            let mode = entry.header().mode().map_err(failed)?;
            let end = start.entry + entry.raw_file_position() + entry.size();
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
            if marked != frame.get() {
                marked = frame.get();
                let (files, entry) = (self.counted.files, end.next_multiple_of(TAR_BLOCK));
                self.mark(Mark { archive: archive.to_owned(), files, frame: marked, entry })?;
            }
            if let Some(after) = self.skip(archive, end.next_multiple_of(TAR_BLOCK))? {
                return Ok(Some(after));
            }
        }
        // A checksum is verified only at its frame's end.
        io::copy(&mut tar.into_inner(), &mut io::sink()).map(|_| None).map_err(failed)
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
        mut entry: Entry<'_, Watched<'_>>,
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
        let is_left_out = self.is_left_out(&full.to_string_lossy());
        let mut out = match &mut self.target {
            Some(target) if !is_left_out => Some(target.file(space, path, mode)?),
            Some(_) | None => None,
        };
        let (mut sum, mut bytes, mut buf) = (0, 0, vec![0; CHUNK]);
        loop {
            let n = match entry.read(&mut buf) {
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

/// Shows the present frame while the tar reader owns the content.
struct Watched<'a> {
    content: Unpacker,
    frame: &'a Cell<Offset>,
}

impl Read for Watched<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        self.content.read(buf).inspect(|_| self.frame.set(self.content.frame))
    }
}

/// How many of the manifest's first files an interrupted restore has left with the right content.
fn intact_files(
    store: &dyn Store,
    backup: &BackupRecord,
    target: &Target<'_>,
    mut progress: impl FnMut(u64, u64),
) -> Result<u64, Error> {
    let mut manifest = Manifest::open(store, &part(backup, MANIFEST), None)?;
    let mut intact = Counted::default();
    while let Some(Listed { path, size, checksum }) = manifest.take()? {
        let (space, path) = locate(backup, &path);
        let file = File::open(target.place(space, path));
        let found =
            file.and_then(|file| Fingerprint::of(io::BufReader::with_capacity(CHUNK, file)));
        if !found.is_ok_and(|found| found.bytes == size && Some(found.checksum) == checksum) {
            break;
        }
        intact = Counted { files: intact.files + 1, bytes: intact.bytes + size };
        progress(intact.bytes, backup.bytes);
    }
    Ok(intact.files)
}

/// The tablespace of a path in the manifest, and the path within it or within the data directory.
fn locate<'a>(backup: &BackupRecord, path: &'a Path) -> (Option<&'a str>, &'a Path) {
    let within = || {
        let mut names = path.strip_prefix("pg_tblspc").ok()?.iter();
        let oid = names.next()?.to_str().filter(|oid| backup.tablespaces.contains_key(*oid))?;
        Some((Some(oid), names.as_path()))
    };
    within().unwrap_or((None, path))
}

/// The path in the data directory of an entry of this tar file.
pub(crate) fn full_path(archive: &str, path: &str) -> String {
    let path = path.strip_prefix("./").unwrap_or(path);
    match archive.strip_suffix(TAR).filter(|_| archive != BASE) {
        Some(oid) => format!("pg_tblspc/{oid}/{path}"),
        None => path.to_owned(),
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
