//! The configuration files that a data directory had before Quorate took it over.
//!
//! They are kept outside the directory, because a rewind or a new copy replaces everything in it.

use std::fs::{self, Permissions};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use crate::base::files::{
    make, open, private_dir, read, remove, remove_tree, remove_unfinished, replace, sync_dir,
    with_suffix,
};
use crate::base::{Error, ServerOptions};
use crate::datadir::conf;
use crate::datadir::conf::Settings;
use crate::datadir::contents::replace_signal;
use crate::datadir::disk_reserve::release_reserve;
use crate::wal::timelines;

/// The files that Quorate replaces.
pub const FORMER_FILES: [&str; 4] =
    ["postgresql.conf", "postgresql.auto.conf", "pg_hba.conf", "pg_ident.conf"];

/// Copies the files into a new directory, unless that exists already.
///
/// # Errors
/// [`Error::Io`].
pub fn keep_former_files(options: &ServerOptions, kept: &Path) -> Result<(), Error> {
    if kept.exists() {
        return Ok(());
    }
    let unfinished = with_suffix(kept, ".new");
    remove_tree(&unfinished)?;
    private_dir(&unfinished, None)?;
    for name in FORMER_FILES {
        if let Some(content) = content(&options.data_dir.join(name))? {
            replace(&unfinished.join(name), &content, None)?;
        }
    }
    sync_dir(&unfinished)?;
    fs::rename(&unfinished, kept).map_err(Error::io("rename into", kept))?;
    kept.parent().map_or(Ok(()), sync_dir)
}

/// Gives the directory of a stopped server Quorate's files. Can be repeated after a crash.
///
/// # Errors
/// [`Error::Io`].
pub fn adopt(options: &ServerOptions) -> Result<(), Error> {
    let (dir, owner) = (&options.data_dir, options.run_as.as_ref());
    // First, so that no start by the former service accepts a write from now on.
    replace_signal(dir, options)?;
    for name in ["postgresql.conf", "postgresql.auto.conf"] {
        replace(&dir.join(name), b"", owner)?;
    }
    conf::write(options, &Settings::default()).map(drop)
}

/// Puts the kept files back into the directory of a stopped server, and removes Quorate's. The next
/// start is that of a standby or of a primary. Can be repeated after a crash.
///
/// # Errors
/// [`Error::Io`].
pub fn restore_former_files(
    options: &ServerOptions,
    kept: &Path,
    as_standby: bool,
) -> Result<(), Error> {
    let dir = &options.data_dir;
    timelines::drop_dangling(dir)?;
    release_reserve(options)?;
    remove_unfinished(dir)?;
    replace_signal(dir, options)?;
    for name in FORMER_FILES {
        match content(&kept.join(name))? {
            Some(content) => replace(&dir.join(name), &content, options.run_as.as_ref())?,
            None => remove(&dir.join(name))?,
        };
    }
    remove(&dir.join("recovery.signal"))?;
    remove(&dir.join(conf::FILE))?;
    sync_dir(dir)?;
    if !as_standby {
        remove(&dir.join("standby.signal"))?;
    }
    sync_dir(dir)
}

/// The line that makes a configuration file outside the directory include Quorate's settings, while
/// the directory has them.
pub fn include_line(data_dir: &Path) -> String {
    let file =
        data_dir.join(conf::FILE).to_string_lossy().replace('\\', "\\\\").replace('\'', "''");
    format!("include_if_exists '{file}'")
}

/// Reads a file that the server names. It must belong to the server's user, who could otherwise make
/// this process, which may be root, read or change any file.
///
/// # Errors
/// [`Error::Directory`] for another user's file, [`Error::Io`].
pub fn read_owned(options: &ServerOptions, path: &Path) -> Result<(Vec<u8>, Permissions), Error> {
    let mut file = open(path).map_err(Error::io("open", path))?;
    let found = file.metadata().map_err(Error::io("read", path))?;
    let user =
        options.run_as.as_ref().map_or_else(|| rustix::process::geteuid().as_raw(), |u| u.uid);
    if !found.is_file() || found.uid() != user {
        let reason = "is no file of PostgreSQL's user".to_owned();
        return Err(Error::Directory { path: path.to_owned(), reason });
    }
    let mut content = Vec::new();
    file.read_to_end(&mut content).map_err(Error::io("read", path))?;
    Ok((content, Permissions::from_mode(found.mode() & 0o777)))
}

/// Changes such a file atomically, and keeps its mode.
///
/// # Errors
/// As [`read_owned`].
pub fn change_owned(
    options: &ServerOptions,
    path: &Path,
    change: impl FnOnce(&[u8]) -> Vec<u8>,
) -> Result<(), Error> {
    let (before, mode) = read_owned(options, path)?;
    let after = change(&before);
    if after == before {
        return Ok(());
    }
    make(path, options.run_as.as_ref(), |file| {
        file.set_permissions(mode).and(file.write_all(&after))
    })?;
    path.parent().map_or(Ok(()), sync_dir)
}

fn content(path: &Path) -> Result<Option<Vec<u8>>, Error> {
    match read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        found => found.map(Some).map_err(Error::io("read", path)),
    }
}
