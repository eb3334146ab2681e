//! Lists the node's own files.

use std::fs;
use std::path::Path;

use quorate_wal::ControlFile;
use quorate_wal::patch::{Entry, Listing, is_left_out};

use super::doubt;
use crate::base::{Error, ServerOptions};

/// The name of this version's directory in each tablespace.
pub(super) fn version(options: &ServerOptions, control: &ControlFile) -> String {
    format!("PG_{}_{}", options.install.major(), control.catalog_version())
}

/// Follows only the links of tablespaces. Others may lead to files that are not this server's.
pub(super) fn of(root: &Path, version: &str) -> Result<Listing, Error> {
    let (mut listing, mut dirs) = (Listing::new(), vec![String::new()]);
    while let Some(dir) = dirs.pop() {
        let failed = |error| Error::io("list", &root.join(&dir))(error);
        for entry in fs::read_dir(root.join(&dir)).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            let path = format!("{dir}{}", entry.file_name().to_string_lossy());
            if is_left_out(&path, version) {
                continue;
            }
            let found = entry.metadata().map_err(failed)?;
            if found.is_dir() || dir == "pg_tblspc/" && found.is_symlink() {
                dirs.push(format!("{path}/"));
                listing.insert(path, Entry::Directory);
            } else if found.is_file() {
                listing.insert(path, Entry::File(found.len()));
            } else if !dir.is_empty() || entry.path().is_dir() {
                return Err(doubt(format!("{} is no ordinary file", entry.path().display())));
            }
        }
    }
    Ok(listing)
}
