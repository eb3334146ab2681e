//! A new data directory that is built beside the one that it will replace.
//!
//! ```text
//!   <data>.<kind>/quorate-in-progress    marker: Quorate removes only directories that have it
//!   <data>.<kind>/data                   becomes <data> by one rename, when it is complete
//! ```
//!
//! The server's user owns `<data>.<kind>`, and could replace it by a link to another directory.
//! Operations within it therefore use the directory that was opened first.

use std::fs;
use std::path::{Path, PathBuf};

use crate::base::files::{Opened, make, private_dir, remove, remove_tree, sync_dir, with_suffix};
use crate::base::limits::BEFORE_DIRS_MAX;
use crate::base::{Error, User};

const MARKER: &str = "quorate-in-progress";

const NOTES: &str = "tablespaces";

/// Marks an attempt that the next one may continue.
const RESUMABLE: &str = "resumable";

/// One attempt. Dropping it leaves the directory.
pub(crate) struct Staging {
    root: PathBuf,
    opened: Opened,
    target: PathBuf,
    /// An earlier attempt was interrupted and removed.
    pub(crate) restarted: bool,
}

impl Staging {
    /// Starts an attempt, after removing the remains of an interrupted one.
    pub(crate) fn begin(target: &Path, kind: &str, owner: Option<&User>) -> Result<Self, Error> {
        let restarted = Self::clear(target, kind)?;
        let root = with_suffix(target, &format!(".{kind}"));
        if let Some(parent) = target.parent() {
            fs::create_dir_all(parent).map_err(Error::io("make", parent))?;
        }
        let opened = private_dir(&root, owner)?;
        make(&opened.join(MARKER), None, |_| Ok(()))?;
        private_dir(&opened.join("data"), owner)?;
        Ok(Self { root, opened, target: target.to_owned(), restarted })
    }

    /// The interrupted attempt, if it was [resumable](Self::set_resumable).
    pub(crate) fn resume(target: &Path, kind: &str) -> Option<Self> {
        let root = with_suffix(target, &format!(".{kind}"));
        let opened = Opened::new(&root).ok()?;
        let is_whole = [RESUMABLE, "data"].iter().all(|name| opened.join(name).exists());
        is_whole.then(|| Self { root, opened, target: target.to_owned(), restarted: false })
    }

    /// Says whether the next attempt may continue this one.
    pub(crate) fn set_resumable(&self, is_resumable: bool) -> Result<(), Error> {
        let mark = self.opened.join(RESUMABLE);
        if is_resumable { make(&mark, None, |_| Ok(())) } else { remove(&mark).map(drop) }
    }

    /// Removes the remains of an interrupted attempt. Returns whether there were any.
    pub(crate) fn clear(target: &Path, kind: &str) -> Result<bool, Error> {
        let root = with_suffix(target, &format!(".{kind}"));
        let opened = match Opened::new(&root) {
            Ok(opened) => opened,
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(false),
            Err(e) => return Err(Error::io("open", &root)(e)),
        };
        let ours = opened.join(MARKER).exists() || is_empty(&opened.join(""))?;
        if !ours {
            let reason =
                "holds files that Quorate did not create, but Quorate needs this path".to_owned();
            return Err(Error::Directory { path: root, reason });
        }
        // The marker is removed last, so that an interrupted removal can continue.
        remove_tree(&opened.join("data"))?;
        remove_tree(&root)?;
        Ok(true)
    }

    /// The file in which an earlier attempt recorded the places outside this directory that it
    /// began to fill.
    pub(crate) fn old_notes(target: &Path, kind: &str) -> PathBuf {
        with_suffix(target, &format!(".{kind}")).join(NOTES)
    }

    /// The new directory of an earlier attempt.
    pub(crate) fn old_path(target: &Path, kind: &str) -> PathBuf {
        with_suffix(target, &format!(".{kind}")).join("data")
    }

    /// The file for the places of this attempt.
    pub(crate) fn notes(&self) -> PathBuf {
        self.opened.join(NOTES)
    }

    /// Opens the new directory.
    pub(crate) fn open(&self) -> Result<Opened, Error> {
        Opened::new(&self.opened.join("data")).map_err(Error::io("open", &self.path()))
    }

    /// The path of the new directory while it is built.
    pub(crate) fn path(&self) -> PathBuf {
        self.root.join("data")
    }

    /// Renames the new directory to the target. An old directory that is not empty moves to
    /// `<data>.before-<n>`, which is returned. The caller decides whether to remove it.
    pub(crate) fn install(self) -> Result<Option<PathBuf>, Error> {
        let old = move_aside(&self.target)?;
        let made = self.opened.join("data");
        fs::rename(made, &self.target).map_err(Error::io("rename into", &self.target))?;
        if let Some(parent) = self.target.parent() {
            sync_dir(parent)?;
        }
        remove_tree(&self.root)?;
        Ok(old)
    }
}

fn move_aside(target: &Path) -> Result<Option<PathBuf>, Error> {
    if is_empty(target)? {
        return Ok(None);
    }
    let name = |n| with_suffix(target, &format!(".before-{n}"));
    let Some(old) = (1..=BEFORE_DIRS_MAX).map(name).find(|dir| !dir.exists()) else {
        let reason =
            "has too many .before-N directories beside it: Quorate cannot move it away".to_owned();
        return Err(Error::Directory { path: target.to_owned(), reason });
    };
    fs::rename(target, &old).map_err(Error::io("move away", target))?;
    Ok(Some(old))
}

/// Whether a directory is absent or has nothing in it.
pub(crate) fn is_empty(dir: &Path) -> Result<bool, Error> {
    match fs::read_dir(dir) {
        Ok(mut entries) => Ok(entries.next().is_none()),
        Err(err) if err.kind() == std::io::ErrorKind::NotFound => Ok(true),
        Err(err) => Err(Error::io("read", dir)(err)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_attempt_starts_over_and_a_foreign_directory_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("data");
        let first = Staging::begin(&data, "cloning", None).unwrap();
        assert!(!first.restarted);
        fs::write(first.path().join("half"), "x").unwrap();
        let second = Staging::begin(&data, "cloning", None).unwrap();
        assert!(second.restarted && is_empty(&second.path()).unwrap());
        fs::write(second.path().join("whole"), "x").unwrap();
        fs::create_dir(&data).unwrap();
        fs::write(data.join("old"), "x").unwrap();
        let old = second.install().unwrap().unwrap();
        assert!(old.join("old").exists() && data.join("whole").exists());
        assert!(!dir.path().join("data.cloning").exists());

        let foreign = dir.path().join("data.cloning");
        fs::create_dir(&foreign).unwrap();
        fs::write(foreign.join("precious"), "x").unwrap();
        assert!(Staging::begin(&data, "cloning", None).is_err());
        assert!(foreign.join("precious").exists());
    }

    #[test]
    fn a_link_in_place_of_the_directory_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let (data, root) = (dir.path().join("data"), dir.path().join("data.cloning"));
        let foreign = dir.path().join("foreign");
        fs::create_dir_all(foreign.join("data/precious")).unwrap();
        fs::write(foreign.join(MARKER), "").unwrap();
        std::os::unix::fs::symlink(&foreign, &root).unwrap();
        assert!(Staging::clear(&data, "cloning").is_err());
        assert!(foreign.join("data/precious").exists());

        fs::remove_file(&root).unwrap();
        let staging = Staging::begin(&data, "cloning", None).unwrap();
        fs::write(staging.path().join("whole"), "x").unwrap();
        fs::rename(&root, dir.path().join("moved")).unwrap();
        std::os::unix::fs::symlink(&foreign, &root).unwrap();
        staging.install().unwrap();
        assert!(data.join("whole").exists() && foreign.join("data/precious").exists());
    }
}
