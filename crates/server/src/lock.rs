//! A lock file that keeps a second process out of a node's directory.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rustix::fs::OFlags;

/// Name of the lock file. It contains the ID of the process that locked it last.
const FILE: &str = "lock";
/// How long the kernel may take to release the lock of a killed process.
const RELEASE_WAIT: Duration = Duration::from_secs(2);
/// Pause between two tries.
const RETRY: Duration = Duration::from_millis(50);

/// Holds the lock until it is dropped or the process ends.
#[derive(Debug)]
pub struct Lock(#[allow(dead_code, reason = "it is held, not read")] File);

/// Locks a node's directory. Call this before changing anything in it.
pub fn take(dir: &Path) -> Result<Lock> {
    let path = dir.join(FILE);
    let cannot = || format!("cannot lock {}", path.display());
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false).mode(0o600);
    // If Quorate runs as root and the directory's owner does not, a symbolic link of the owner must
    // not make us write to another file.
    options.custom_flags(OFlags::NOFOLLOW.bits().cast_signed());
    let mut file = options.open(&path).with_context(cannot)?;
    // The directory's owner runs the node, and must be able to lock the file that root created.
    if let Ok(found) = dir.metadata() {
        let _ = fchown(&file, Some(found.uid()), Some(found.gid()));
    }
    if !locked(&file) {
        let mut holder = String::new();
        let _ = file.read_to_string(&mut holder);
        let holder = match holder.trim() {
            "" => "another process".to_owned(),
            pid => format!("process {pid}"),
        };
        bail!("{} is in use by {holder}: stop that process first", dir.display());
    }
    file.set_len(0).with_context(cannot)?;
    file.write_all(format!("{}\n", std::process::id()).as_bytes()).with_context(cannot)?;
    Ok(Lock(file))
}

/// Whether a process has a node's directory now. Does not wait.
pub fn is_taken(dir: &Path) -> bool {
    let is_locked = |file: File| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
    File::open(dir.join(FILE)).is_ok_and(is_locked)
}

/// Whether a process of any release has a node's directory, which has this consensus store. Waits
/// for the lock of a killed process.
pub fn is_in_use(dir: &Path, store: &Path) -> bool {
    is_held(&dir.join(FILE)) || is_held(store)
}

/// Whether another process has locked this file with `flock`. Releases of format 1 lock only the
/// consensus store. Our own lock of the store is of another kind, which this does not see.
pub(crate) fn is_held(path: &Path) -> bool {
    File::open(path).is_ok_and(|file| !locked(&file))
}

fn locked(file: &File) -> bool {
    let begun = Instant::now();
    loop {
        match file.try_lock() {
            Ok(()) => return true,
            Err(TryLockError::WouldBlock) if begun.elapsed() > RELEASE_WAIT => return false,
            Err(TryLockError::WouldBlock) => sleep(RETRY),
            Err(TryLockError::Error(error)) => {
                // Some file systems have no locks. The consensus store also rejects a second
                // process.
                tracing::warn!(%error, "cannot lock the node's directory: running without a lock");
                return true;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_has_one_lock() {
        let dir = std::env::temp_dir().join(format!("quorate-lock-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let first = take(&dir).unwrap();
        let refused = take(&dir).unwrap_err().to_string();
        assert!(refused.contains(&format!("process {}", std::process::id())), "{refused}");
        assert!(is_in_use(&dir, &dir.join("no such file")));
        let link = dir.join("node");
        std::fs::create_dir(&link).unwrap();
        std::os::unix::fs::symlink(dir.join(FILE), link.join(FILE)).unwrap();
        assert!(take(&link).is_err(), "no link is followed");
        drop(first);
        drop(take(&dir).unwrap());
        assert!(!is_in_use(&dir, &dir.join("no such file")));
        let store = File::create(dir.join("store")).unwrap();
        store.lock().unwrap();
        assert!(is_in_use(&dir, &dir.join("store")), "a release of format 1 runs");
        std::fs::remove_dir_all(dir).unwrap();
    }
}
