//! What a data directory holds, and whether a server may start on it.

use std::fs;
use std::path::Path;

use crate::base::files::{replace, sync_dir};
use crate::base::staging::is_empty;
use crate::base::{Error, ServerOptions};
use crate::datadir::conf;

/// A complete patch, which exists until it is applied. It lies within the data, so that no patch can
/// meet other data than its own.
pub(crate) const PATCH: &str = "global/pgsql_tmp.quorate-patch";

/// The content of a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Directory {
    /// Nothing: Quorate can create or clone a database here.
    Empty,
    /// A data directory of this major version.
    Present,
}

/// Examines the content of the data directory.
///
/// # Errors
/// [`Error::Foreign`] for a database that Quorate did not create, [`Error::OtherMajor`],
/// [`Error::Directory`] for other files, [`Error::Io`].
pub fn examine(options: &ServerOptions) -> Result<Directory, Error> {
    let dir = &options.data_dir;
    let foreign = |reason: String| Err(Error::Directory { path: dir.clone(), reason });
    match fs::read_to_string(dir.join("PG_VERSION")) {
        Ok(version) if !is_ours(dir) => {
            let what = format!("data of PostgreSQL {} that Quorate did not create", version.trim());
            Err(Error::Foreign { path: dir.clone(), what })
        }
        Ok(version) if version.trim() == options.install.major().to_string() => {
            Ok(Directory::Present)
        }
        Ok(version) => Err(Error::other_major(dir, &version, &options.install)),
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
            Err(Error::io("read", &dir.join("PG_VERSION"))(e))
        }
        Err(_) if is_empty(dir)? => Ok(Directory::Empty),
        Err(_) => foreign("has files, but no file PG_VERSION".to_owned()),
    }
}

/// Whether Quorate created a data directory. Each such directory gets Quorate's settings before it
/// is renamed into place.
pub fn is_ours(dir: &Path) -> bool {
    conf::is_written(dir)
}

/// Marks the data as a standby's: every server starts as a standby, even the first one.
pub(crate) fn replace_signal(dir: &Path, options: &ServerOptions) -> Result<(), Error> {
    replace(&dir.join("standby.signal"), b"", options.run_as.as_ref())?;
    sync_dir(dir)
}

/// Whether the data directory may be half patched.
pub fn has_patch(options: &ServerOptions) -> bool {
    options.data_dir.join(PATCH).exists()
}

/// Call this before a start. No power cut may bring a removed patch back once the server has run.
pub(crate) fn check_no_patch(options: &ServerOptions) -> Result<(), Error> {
    if has_patch(options) {
        let reason = "has a patch that is not applied yet".to_owned();
        return Err(Error::Directory { path: options.data_dir.clone(), reason });
    }
    sync_dir(&options.data_dir.join("global"))
}
