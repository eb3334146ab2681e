//! Keeps `pg_wal` on a disk of its own, whenever the data directory is replaced.
//!
//! ```text
//!   <data>/pg_wal ──link──▶ <home>/quorate-wal-<n>
//! ```
//!
//! Each data directory has a directory of its own there, so a former one keeps its WAL. `<home>` is
//! the configured directory, or else the place to which an operator has linked `pg_wal`.
//!
//! The server's user can point the link anywhere, and this process may be root. It therefore reads
//! and removes files only in directories that belong to that user.

use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;

use crate::base::files::{Opened, open, open_or_make, private_dir, remove, remove_tree, sync_dir};
use crate::base::limits::WAL_DIRS_MAX;
use crate::base::{Error, ServerOptions};

const PREFIX: &str = "quorate-wal-";
const WAL: &str = "pg_wal";
/// The new link and the former `pg_wal`, while they change places.
const NEW: &str = "pg_wal.quorate-new";
const OLD: &str = "pg_wal.quorate-old";
/// PostgreSQL's directories within `pg_wal`.
const WITHIN: [&str; 2] = ["archive_status", "summaries"];

/// Moves the WAL of the stopped server to its configured directory, unless the data is foreign.
///
/// # Errors
/// [`Error::Directory`] if that directory is missing, [`Error::Io`].
pub fn place_wal(node: &ServerOptions) -> Result<(), Error> {
    if crate::datadir::contents::examine(node).is_ok() {
        place(node, &node.data_dir)
    } else {
        Ok(())
    }
}

/// Moves the WAL of a data directory, which may be the node's next one, to the node's WAL disk.
/// Does nothing if it is there already. Can be repeated after a crash.
pub(crate) fn place(node: &ServerOptions, data: &Path) -> Result<(), Error> {
    let Some(home) = home(node)? else { return Ok(()) };
    let (wal, new, old) = (data.join(WAL), data.join(NEW), data.join(OLD));
    if new.is_symlink() && wal.symlink_metadata().is_err() {
        fs::rename(&new, &wal).map_err(Error::io("rename into", &wal))?;
    }
    // Without WAL there is no database yet, or the WAL disk is not mounted.
    let Ok(present) = fs::canonicalize(&wal) else { return Ok(()) };
    if !present.starts_with(&home) {
        let to = unused(node, &home)?;
        tracing::info!("moving the WAL to {}", to.display());
        if let Err(error) = copy(node, &present, &to) {
            remove_tree(&to)?;
            return Err(error);
        }
        sync_dir(&home)?;
        remove(&new)?;
        symlink(&to, &new).map_err(Error::io("make", &new))?;
        sync_dir(data)?;
        fs::rename(&wal, &old).map_err(Error::io("move away", &wal))?;
        fs::rename(&new, &wal).map_err(Error::io("rename into", &wal))?;
        sync_dir(data)?;
    }
    remove_linked(node, &old);
    remove_tree(&old)
}

/// Removes the WAL of a data directory that is about to be removed, if it is on another disk.
pub(crate) fn remove_of(node: &ServerOptions, data: &Path) {
    remove_linked(node, &data.join(WAL));
}

/// The directory that holds this node's WAL directories. `None`: WAL is in the data directory.
pub(crate) fn home(node: &ServerOptions) -> Result<Option<PathBuf>, Error> {
    if let Some(dir) = &node.wal_dir {
        let reason =
            "is set as postgres.wal_dir, but is no directory: mount or create it".to_owned();
        let found = fs::canonicalize(dir).ok().filter(|dir| dir.is_dir());
        return found.map(Some).ok_or_else(|| Error::Directory { path: dir.clone(), reason });
    }
    Ok(linked(node, &node.data_dir.join(WAL)).map(|(target, _)| match target.parent() {
        Some(parent) if is_ours(&target) => parent.to_owned(),
        _ => target,
    }))
}

/// The directory of the server's user to which a link leads.
fn linked(node: &ServerOptions, link: &Path) -> Option<(PathBuf, Opened)> {
    let target = fs::canonicalize(link).ok().filter(|_| link.is_symlink())?;
    let opened = owned(node, &target).ok()?;
    Some((target, opened))
}

fn owned(node: &ServerOptions, dir: &Path) -> io::Result<Opened> {
    let opened = Opened::new(dir)?;
    let user = node.run_as.as_ref().map_or_else(|| rustix::process::geteuid().as_raw(), |u| u.uid);
    match fs::metadata(opened.join(""))?.uid() == user {
        true => Ok(opened),
        false => Err(io::Error::other("the directory does not belong to PostgreSQL's user")),
    }
}

fn is_ours(dir: &Path) -> bool {
    dir.file_name().is_some_and(|name| name.to_string_lossy().starts_with(PREFIX))
}

/// Whether a file in `pg_wal` is WAL: its name begins with a timeline.
fn is_wal(name: &str) -> bool {
    name.get(..8).is_some_and(|timeline| timeline.bytes().all(|b| b.is_ascii_hexdigit()))
}

/// Creates an empty directory in `home`.
fn unused(node: &ServerOptions, home: &Path) -> Result<PathBuf, Error> {
    for dir in (1..=WAL_DIRS_MAX).map(|n| home.join(format!("{PREFIX}{n}"))) {
        match fs::DirBuilder::new().mode(0o700).create(&dir) {
            Ok(()) => return private_dir(&dir, node.run_as.as_ref()).map(|_| dir),
            Err(e) if e.kind() == ErrorKind::AlreadyExists => {}
            Err(e) => return Err(Error::io("make", &dir)(e)),
        }
    }
    let reason =
        format!("has {WAL_DIRS_MAX} WAL directories: remove those to which no pg_wal links");
    Err(Error::Directory { path: home.to_owned(), reason })
}

fn copy(node: &ServerOptions, from: &Path, to: &Path) -> Result<(), Error> {
    let source = owned(node, from).map_err(Error::io("open", from))?;
    let target = owned(node, to).map_err(Error::io("open", to))?;
    copy_files(node, &source, &target).map_err(Error::io("copy WAL to", to))?;
    for name in WITHIN.into_iter().filter(|name| source.join(name).exists()) {
        let made = private_dir(&target.join(name), node.run_as.as_ref())?;
        let copied = owned(node, &source.join(name)).and_then(|dir| copy_files(node, &dir, &made));
        copied.map_err(Error::io("copy WAL to", to))?;
        sync_dir(&made.join(""))?;
    }
    sync_dir(&target.join(""))
}

fn copy_files(node: &ServerOptions, from: &Opened, to: &Opened) -> io::Result<()> {
    for entry in fs::read_dir(from.join(""))? {
        let name = entry?.file_name();
        if is_wal(&name.to_string_lossy()) || name == crate::wal::tail::NAME {
            let (path, owner) = (to.join(&name), node.run_as.as_ref());
            let mut file =
                open_or_make(&path, OpenOptions::new().write(true), OFlags::empty(), owner)?;
            io::copy(&mut open(&from.join(&name))?, &mut file)?;
            file.sync_all()?;
        }
    }
    Ok(())
}

/// Removes the WAL behind a link. An operator's directory stays, with everything else in it.
fn remove_linked(node: &ServerOptions, link: &Path) {
    let Some((target, dir)) = linked(node, link) else { return };
    let removed = || -> io::Result<()> {
        for entry in fs::read_dir(dir.join(""))? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            if WITHIN.contains(&name.as_str()) {
                fs::remove_dir_all(dir.join(name))?;
            } else if is_wal(&name) || dir.join(&name).is_file() && name.contains("quorate") {
                fs::remove_file(dir.join(name))?;
            }
        }
        if is_ours(&target) { fs::remove_dir(&target) } else { Ok(()) }
    };
    if let Err(error) = removed() {
        tracing::warn!(%error, "cannot remove the former WAL in {}", target.display());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::install::Install;

    const SEGMENT: &str = "000000010000000000000007";

    fn node(dir: &Path, wal_dir: Option<PathBuf>) -> ServerOptions {
        let install = Install::imagined();
        ServerOptions { wal_dir, ..crate::restore::recovery::home(install, None, dir) }
    }

    fn database(data: &Path, content: &str) {
        fs::create_dir_all(data.join("pg_wal/archive_status")).unwrap();
        fs::write(data.join(WAL).join(SEGMENT), content).unwrap();
        fs::write(data.join(format!("pg_wal/archive_status/{SEGMENT}.ready")), "").unwrap();
    }

    fn content(data: &Path) -> String {
        assert!(data.join(format!("pg_wal/archive_status/{SEGMENT}.ready")).exists());
        fs::read_to_string(data.join(WAL).join(SEGMENT)).unwrap()
    }

    #[test]
    fn wal_moves_to_the_configured_directory_also_after_a_crash() {
        let dir = tempfile::tempdir().unwrap();
        let node = node(dir.path(), Some(dir.path().join("disk")));
        let data = &node.data_dir;
        database(data, "wal");
        assert!(place(&node, data).unwrap_err().to_string().contains("mount or create"));
        fs::create_dir(dir.path().join("disk")).unwrap();
        place(&node, data).unwrap();
        // A crash between the two renames.
        fs::rename(data.join(WAL), data.join(NEW)).unwrap();
        fs::create_dir(data.join(OLD)).unwrap();
        place(&node, data).unwrap();
        assert!(fs::read_link(data.join(WAL)).unwrap().ends_with("disk/quorate-wal-1"));
        assert_eq!((content(data), fs::read_dir(data).unwrap().count()), ("wal".to_owned(), 1));
    }

    #[test]
    fn the_next_data_directory_follows_an_operators_link() {
        let dir = tempfile::tempdir().unwrap();
        let (node, disk) = (node(dir.path(), None), dir.path().join("disk"));
        let (data, next) = (&node.data_dir, dir.path().join("next"));
        database(data, "0");
        fs::rename(data.join(WAL), &disk).unwrap();
        symlink(&disk, data.join(WAL)).unwrap();
        fs::write(disk.join("precious"), "").unwrap();
        for round in 1..=3 {
            database(&next, &round.to_string());
            place(&node, &next).unwrap();
            assert_eq!(content(data), (round - 1).to_string(), "the former one keeps its WAL");
            remove_of(&node, data);
            fs::remove_dir_all(data).unwrap();
            fs::rename(&next, data).unwrap();
            assert_eq!(content(data), round.to_string());
            assert_eq!(fs::canonicalize(data.join(WAL)).unwrap().parent(), Some(&*disk));
            assert!(disk.join("precious").exists() && fs::read_dir(&disk).unwrap().count() == 2);
        }
    }
}
