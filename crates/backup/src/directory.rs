//! An archive in a directory that all nodes share.
//!
//! ```text
//!   <to>                            made by the operator, never here: a missing mount is noticed by it
//!   <to>/<cluster>/.unfinished/…    uploads; each gets its name by a link when it is complete and durable
//!   <to>/<cluster>/wal/…            objects
//! ```
//!
//! New files and folders get the owner of the folder above. So PostgreSQL's user can read an
//! archive that it owns even if Quorate runs as root, as `README.txt` requires.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::time::{SystemTime, UNIX_EPOCH};

use quorate_core::state::WallMillis;
use rustix::fs::{CWD, OFlags, RenameFlags, renameat_with};
use rustix::io::Errno;

use crate::limits::{CHUNK, UPLOAD_MAX};
use crate::{Found, Store, StoreError, Upload};

/// Where uploads are until they are complete.
const UNFINISHED: &str = ".unfinished";

/// Objects that create the cluster's folder. For any other object the folder existed before, so a
/// missing folder means an unmounted file system.
const FIRST: [&str; 2] = ["archive.json", "test/"];

#[derive(Debug)]
pub(crate) struct Directory {
    /// The directory in `archive.to`.
    to: PathBuf,
    /// The cluster's folder in that directory.
    home: PathBuf,
    cleaned: Once,
}

impl Directory {
    pub(crate) fn new(to: PathBuf, cluster: &str) -> Self {
        Self { home: to.join(cluster), to, cleaned: Once::new() }
    }

    fn failed(&self, action: &'static str, name: &str) -> impl FnOnce(io::Error) -> StoreError {
        let place = self.place(name);
        move |source| match source.kind() {
            ErrorKind::NotFound if action == "read" => StoreError::NotFound { place },
            _ => StoreError::Io { action, place, source },
        }
    }

    /// Makes a folder and those above it.
    fn provide(&self, folder: &Path, is_first: bool) -> Result<(), StoreError> {
        let failed = |source| {
            let place = folder.display().to_string();
            StoreError::Io { action: "create", place, source }
        };
        match fs::metadata(folder) {
            Ok(_) => return Ok(()),
            Err(e) if e.kind() != ErrorKind::NotFound => return Err(failed(e)),
            Err(_) if folder == self.to || (folder == self.home && !is_first) => {
                return Err(StoreError::Missing { path: folder.to_owned() });
            }
            Err(_) => {}
        }
        let above = folder.parent().unwrap_or(&self.to);
        self.provide(above, is_first)?;
        match DirBuilder::new().mode(0o700).create(folder) {
            // Another node was faster.
            Err(e) if e.kind() != ErrorKind::AlreadyExists => return Err(failed(e)),
            _ => {}
        }
        let made = File::open(folder).map_err(failed)?;
        inherit(&made, above);
        sync(above).map_err(failed)
    }

    /// A new file that becomes the object `name`.
    fn begin(&self, name: &str) -> Result<Unfinished, StoreError> {
        let is_first = FIRST.iter().any(|first| name.starts_with(first));
        let place = self.home.join(name);
        self.provide(place.parent().unwrap_or(&self.home), is_first)?;
        let folder = self.home.join(UNFINISHED);
        self.provide(&folder, is_first)?;
        self.cleaned.call_once(|| clean(&folder));
        let last = place.file_name().unwrap_or_default().to_string_lossy().into_owned();
        // Other nodes write there, too.
        let random = RandomState::new().build_hasher().finish();
        let path = folder.join(format!("{last}.{random:016x}"));
        let opened = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
        let file = opened.map_err(self.failed("write", name))?;
        inherit(&file, &folder);
        Ok(Unfinished { file, path, place, bytes: 0 })
    }

    /// Finds files below a folder.
    fn walk(&self, folder: &str, found: &mut Vec<Found>) -> Result<(), StoreError> {
        for name in self.names(folder)? {
            let name = format!("{folder}/{name}");
            if let Some(folder) = name.strip_suffix('/') {
                self.walk(folder, found)?;
                continue;
            }
            match fs::symlink_metadata(self.home.join(&name)) {
                Ok(meta) => {
                    let modified = meta.modified().ok();
                    let since = modified.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
                    let modified = since.map_or(0, |since| since.as_millis() as WallMillis);
                    found.push(Found { name, bytes: meta.len(), modified });
                }
                // Removed since it was listed.
                Err(e) if e.kind() == ErrorKind::NotFound => {}
                Err(e) => return Err(self.failed("list", &name)(e)),
            }
        }
        Ok(())
    }
}

impl Store for Directory {
    fn place(&self, name: &str) -> String {
        let place = if name.is_empty() { self.home.clone() } else { self.home.join(name) };
        place.display().to_string()
    }

    fn replace(&self, name: &str, content: &[u8]) -> Result<(), StoreError> {
        let mut new = self.begin(name)?;
        let mut write = || {
            new.write_all(content)?;
            new.file.sync_all()?;
            fs::rename(&new.path, &new.place)?;
            sync(new.place.parent().unwrap_or(&self.home))
        };
        write().map_err(self.failed("write", name))
    }

    fn upload(&self, name: &str) -> Result<Box<dyn Upload>, StoreError> {
        Ok(Box::new(self.begin(name)?))
    }

    fn read(&self, name: &str) -> Result<Box<dyn Read + Send>, StoreError> {
        let file = open(&self.home.join(name)).map_err(self.failed("read", name))?;
        Ok(Box::new(file))
    }

    fn read_from(&self, name: &str, offset: u64) -> Result<Box<dyn Read + Send>, StoreError> {
        let mut file = open(&self.home.join(name)).map_err(self.failed("read", name))?;
        file.seek(SeekFrom::Start(offset)).map_err(self.failed("read", name))?;
        Ok(Box::new(file))
    }

    fn list(&self, folder: &str) -> Result<Vec<Found>, StoreError> {
        let mut found = Vec::new();
        self.walk(folder, &mut found)?;
        found.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(found)
    }

    fn names(&self, folder: &str) -> Result<Vec<String>, StoreError> {
        let entries = match fs::read_dir(self.home.join(folder)) {
            Ok(entries) => entries,
            Err(e) if e.kind() == ErrorKind::NotFound && self.to.exists() => return Ok(Vec::new()),
            Err(e) if e.kind() == ErrorKind::NotFound => {
                return Err(StoreError::Missing { path: self.to.clone() });
            }
            Err(e) => return Err(self.failed("list", folder)(e)),
        };
        let mut names = Vec::new();
        for entry in entries {
            let entry = entry.map_err(self.failed("list", folder))?;
            let Ok(name) = entry.file_name().into_string() else { continue };
            if name.starts_with('.') {
                continue;
            }
            let is_folder = entry.file_type().map_err(self.failed("list", folder))?.is_dir();
            names.push(if is_folder { name + "/" } else { name });
        }
        names.sort();
        Ok(names)
    }

    fn remove(&self, name: &str) -> Result<(), StoreError> {
        let path = self.home.join(name);
        match fs::remove_file(&path) {
            Err(e) if e.kind() != ErrorKind::NotFound => {
                return Err(self.failed("remove", name)(e));
            }
            _ => {}
        }
        let Some(folder) = path.parent().filter(|folder| **folder != self.home) else {
            return Ok(());
        };
        // A backup's record must be gone before its files are, whatever happens to the power.
        if name.ends_with(".json") && folder.exists() {
            sync(folder).map_err(self.failed("remove", name))?;
        }
        // Fails unless it was the last one.
        let _ = fs::remove_dir(folder);
        // A failed test must leave nothing: an empty folder would later be mistaken for the archive
        // if the file system is not mounted.
        if name.starts_with("test/") && self.names("").is_ok_and(|names| names.is_empty()) {
            let _ = fs::remove_dir(self.home.join(UNFINISHED));
            let _ = fs::remove_dir(&self.home);
        }
        Ok(())
    }
}

/// A file under a temporary name.
struct Unfinished {
    file: File,
    path: PathBuf,
    place: PathBuf,
    bytes: u64,
}

impl Write for Unfinished {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        let n = self.file.write(buf)?;
        self.bytes += n as u64;
        Ok(n)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for Unfinished {
    fn finish(self: Box<Self>) -> Result<u64, StoreError> {
        let place = self.place.display().to_string();
        let finish = || -> io::Result<bool> {
            self.file.sync_all()?;
            match put(&self.path, &self.place) {
                Ok(()) => {}
                // An earlier attempt's answer was lost, or another node stored the same content.
                Err(e) if e.kind() == ErrorKind::AlreadyExists => {
                    if !same(&self.path, &self.place)? {
                        return Ok(false);
                    }
                }
                Err(e) => return Err(e),
            }
            sync(self.place.parent().unwrap_or(&self.place))?;
            Ok(true)
        };
        match finish() {
            Ok(true) => Ok(self.bytes),
            Ok(false) => Err(StoreError::Conflict { place }),
            Err(source) => Err(StoreError::Io { action: "write", place, source }),
        }
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        // The object has a name of its own by now, or is not wanted.
        let _ = fs::remove_file(&self.path);
    }
}

/// Gives a file its name, unless that is taken.
fn put(from: &Path, to: &Path) -> io::Result<()> {
    match fs::hard_link(from, to) {
        // Some file systems have no links.
        Err(e)
            if matches!(
                Errno::from_io_error(&e),
                Some(Errno::PERM | Errno::OPNOTSUPP | Errno::NOSYS)
            ) =>
        {
            Ok(renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE)?)
        }
        linked => linked,
    }
}

fn same(one: &Path, other: &Path) -> io::Result<bool> {
    let (mut one, mut other) = (open(one)?, open(other)?);
    if one.metadata()?.len() != other.metadata()?.len() {
        return Ok(false);
    }
    let (mut a, mut b) = (vec![0; CHUNK], vec![0; CHUNK]);
    loop {
        let n = one.read(&mut a)?;
        if n == 0 {
            return Ok(true);
        }
        other.read_exact(&mut b[..n])?;
        if a[..n] != b[..n] {
            return Ok(false);
        }
    }
}

/// Opens a file that is not a link.
fn open(path: &Path) -> io::Result<File> {
    let flags = OFlags::NOFOLLOW.bits().cast_signed();
    OpenOptions::new().read(true).custom_flags(flags).open(path)
}

/// Makes a folder's entries durable.
fn sync(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

/// Gives a new file or folder the owner of the folder that it is in. Only root can.
fn inherit(made: &File, above: &Path) {
    let (Ok(own), Ok(above)) = (made.metadata(), fs::metadata(above)) else { return };
    if (own.uid(), own.gid()) != (above.uid(), above.gid()) {
        let _ = fchown(made, Some(above.uid()), Some(above.gid()));
    }
}

/// Removes uploads that were abandoned long ago.
fn clean(folder: &Path) {
    let is_old = |meta: fs::Metadata| {
        let age = SystemTime::now().duration_since(meta.modified().ok()?).ok()?;
        Some(age > UPLOAD_MAX)
    };
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        if entry.metadata().ok().and_then(is_old) == Some(true) {
            let _ = fs::remove_file(entry.path());
        }
    }
}
