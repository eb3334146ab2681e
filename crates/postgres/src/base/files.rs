//! Writes files so that a crash leaves the old or the new content, never a part of it.
//!
//! Quorate may run as root in directories of the server's user, who could place links there. So
//! these functions follow no link in the last component of a path, and change the owner only of new
//! files. [`Opened`] is for files in a directory that could be replaced by a link meanwhile.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;

use crate::base::{Error, User};

/// Replaces a file when its content differs: temporary file, fsync, rename. Returns whether it
/// wrote. The directory entry is made durable by [`sync_dir`], once for many files.
pub(crate) fn replace(path: &Path, content: &[u8], owner: Option<&User>) -> Result<bool, Error> {
    if read(path).is_ok_and(|old| old == content) {
        return Ok(false);
    }
    make(path, owner, |file| file.write_all(content))?;
    Ok(true)
}

/// The end of a file's name until the file is complete.
const UNFINISHED: &str = ".quorate-tmp";

/// Creates or replaces a file. `fill` writes its content.
pub(crate) fn make(
    path: &Path,
    owner: Option<&User>,
    fill: impl FnOnce(&mut File) -> io::Result<()>,
) -> Result<(), Error> {
    let tmp = with_suffix(path, UNFINISHED);
    remove(&tmp)?;
    let write = || -> io::Result<()> {
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&tmp)?;
        if let Some(user) = owner {
            std::os::unix::fs::fchown(&file, Some(user.uid), Some(user.gid))?;
        }
        fill(&mut file)?;
        file.sync_all()?;
        fs::rename(&tmp, path)
    };
    // On a full disk, the unfinished file would keep the last free space.
    write().inspect_err(|_| drop(fs::remove_file(&tmp))).map_err(Error::io("write", path))
}

/// Removes what an interrupted [`make`] has left in a directory. Such a file may still belong to
/// root, and would then make every base backup fail.
pub(crate) fn remove_unfinished(dir: &Path) -> Result<(), Error> {
    for entry in fs::read_dir(dir).map_err(Error::io("read", dir))? {
        let entry = entry.map_err(Error::io("read", dir))?;
        if entry.file_name().to_string_lossy().ends_with(UNFINISHED) {
            remove(&entry.path())?;
        }
    }
    Ok(())
}

/// Makes creations, renames and removals in a directory durable.
pub(crate) fn sync_dir(dir: &Path) -> Result<(), Error> {
    File::open(dir).and_then(|d| d.sync_all()).map_err(Error::io("sync", dir))
}

/// A file or directory name with something appended.
pub(crate) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    PathBuf::from(name)
}

/// The content of a file that is not a link.
pub(crate) fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    open(path)?.read_to_end(&mut content)?;
    Ok(content)
}

/// Opens a file that is not a link, to read it.
pub(crate) fn open(path: &Path) -> io::Result<File> {
    let nofollow = OFlags::NOFOLLOW.bits().cast_signed();
    OpenOptions::new().read(true).custom_flags(nofollow).open(path)
}

/// Opens an existing file that is not a link, to write to it.
pub(crate) fn open_to_write(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).custom_flags(OFlags::NOFOLLOW.bits().cast_signed()).open(path)
}

/// Opens a file to write to; a new one is given to `owner`. `flags` are those of `open(2)`.
pub(crate) fn open_or_make(
    path: &Path,
    options: &mut OpenOptions,
    flags: OFlags,
    owner: Option<&User>,
) -> io::Result<File> {
    options.custom_flags((flags | OFlags::NOFOLLOW).bits().cast_signed());
    match options.open(path) {
        Err(err) if err.kind() == io::ErrorKind::NotFound => {
            let file = options.create_new(true).mode(0o600).open(path)?;
            if let Some(user) = owner {
                std::os::unix::fs::fchown(&file, Some(user.uid), Some(user.gid))?;
            }
            Ok(file)
        }
        result => result,
    }
}

/// The kernel's directory with a name for each open file.
const OPEN_FILES: &str = "/proc/self/fd";

/// Opens a directory that is not a link.
pub(crate) fn open_dir(path: &Path) -> io::Result<File> {
    let flags = (OFlags::NOFOLLOW | OFlags::DIRECTORY).bits().cast_signed();
    OpenOptions::new().read(true).custom_flags(flags).open(path)
}

/// An open directory. It stays the same one even if its path is replaced.
#[derive(Debug)]
pub(crate) struct Opened(File);

impl Opened {
    /// Opens a directory that is not a link.
    pub(crate) fn new(path: &Path) -> io::Result<Self> {
        open_dir(path).map(Self)
    }

    /// A path to a file within it, valid in this process only.
    pub(crate) fn join(&self, name: impl AsRef<Path>) -> PathBuf {
        Path::new(OPEN_FILES).join(self.0.as_raw_fd().to_string()).join(name)
    }
}

/// Turns a path from [`Opened::join`] into an ordinary one, for messages.
pub(crate) fn plain(path: &Path) -> PathBuf {
    let opened = || {
        let mut names = path.strip_prefix(OPEN_FILES).ok()?.components();
        let dir = fs::read_link(Path::new(OPEN_FILES).join(names.next()?)).ok()?;
        Some(dir.join(names.as_path()))
    };
    opened().unwrap_or_else(|| path.to_owned())
}

/// Creates a directory that only the server's user can use (mode 0700), or adapts an existing one.
pub(crate) fn private_dir(dir: &Path, owner: Option<&User>) -> Result<Opened, Error> {
    let make = || -> io::Result<Opened> {
        fs::DirBuilder::new().recursive(true).mode(0o755).create(dir)?;
        let opened = open_dir(dir)?;
        opened.set_permissions(fs::Permissions::from_mode(0o700))?;
        if let Some(user) = owner {
            std::os::unix::fs::fchown(&opened, Some(user.uid), Some(user.gid))?;
        }
        Ok(Opened(opened))
    };
    make().map_err(Error::io("make", dir))
}

/// Withdraws the rights with which PostgreSQL refuses to start. A volume manager may have added
/// them, as Kubernetes does for `fsGroup`.
pub(crate) fn make_private(dir: &Path) -> Result<(), Error> {
    const REFUSED: u32 = 0o027;
    // An operator's link stays as it is.
    let Ok(opened) = open_dir(dir) else { return Ok(()) };
    let change = || -> io::Result<()> {
        if opened.metadata()?.permissions().mode() & REFUSED == 0 {
            return Ok(());
        }
        tracing::info!("setting the mode of {} to 0700, as PostgreSQL requires", dir.display());
        opened.set_permissions(fs::Permissions::from_mode(0o700))
    };
    change().map_err(Error::io("change the mode of", dir))
}

/// Removes a file if it exists. Returns whether it did.
pub(crate) fn remove(path: &Path) -> Result<bool, Error> {
    match fs::remove_file(path) {
        Ok(()) => Ok(true),
        Err(err) if err.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(err) => Err(Error::io("remove", path)(err)),
    }
}

/// Removes a directory with its content, if it exists.
pub(crate) fn remove_tree(path: &Path) -> Result<(), Error> {
    match fs::remove_dir_all(path) {
        Err(err) if err.kind() != io::ErrorKind::NotFound => Err(Error::io("remove", path)(err)),
        _ => Ok(()),
    }
}

/// Runs work that blocks on the files below `dir`, on a thread that may.
pub(crate) async fn blocking<T: Send + 'static>(
    dir: &Path,
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|lost| Error::io("finish the work in", dir)(lost.into()))?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_are_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let (precious, link) = (dir.path().join("precious"), dir.path().join("link"));
        fs::write(&precious, "secret").unwrap();
        std::os::unix::fs::symlink(&precious, &link).unwrap();
        std::os::unix::fs::symlink(&precious, dir.path().join("file.quorate-tmp")).unwrap();
        assert!(read(&link).is_err());
        assert!(replace(&dir.path().join("file"), b"new", None).unwrap());
        let mut append = OpenOptions::new();
        assert!(open_or_make(&link, append.append(true), OFlags::empty(), None).is_err());
        assert_eq!(fs::read_to_string(&precious).unwrap(), "secret");
        let (home, away) = (dir.path().join("home"), dir.path().join("away"));
        fs::create_dir(&home).unwrap();
        std::os::unix::fs::symlink(&home, &away).unwrap();
        assert!(private_dir(&away, None).is_err());

        let opened = private_dir(&home, None).unwrap();
        let moved = dir.path().join("moved");
        fs::rename(&home, &moved).unwrap();
        std::os::unix::fs::symlink(dir.path(), &home).unwrap();
        private_dir(&opened.join("data"), None).unwrap();
        assert!(moved.join("data").exists() && !dir.path().join("data").exists());
        let error = private_dir(&opened.join("data/\0"), None).unwrap_err().to_string();
        assert!(error.contains("/moved/data/"), "{error}");
    }
}
