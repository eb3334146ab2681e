//! Marks a tablespace's directory as part of an unfinished restore.
//!
//! A restore that continues or starts over writes into a directory that is not empty. The mark proves
//! that its files are that restore's own, and not those of a server that has got the directory since.

use std::fs::{self, File};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use crate::Error;
use crate::limits::TEXT_MAX;

/// The file, which has the path of the restored data directory.
const FILE: &str = "quorate-restoring-for";

/// Marks a directory for the restore into `data`.
///
/// # Errors
/// [`Error::Io`], also if the directory has a mark.
pub fn put(place: &Path, data: &Path) -> Result<(), Error> {
    let path = place.join(FILE);
    let put = File::create_new(&path).and_then(|mut it| it.write_all(data.as_os_str().as_bytes()));
    put.map_err(Error::io("create", &path))
}

/// Whether a directory belongs to the unfinished restore into `data`.
pub fn is_for(place: &Path, data: &Path) -> bool {
    let mut text = Vec::new();
    let read = File::open(place.join(FILE)).and_then(|it| it.take(TEXT_MAX).read_to_end(&mut text));
    read.is_ok() && text == data.as_os_str().as_bytes()
}

/// Removes a directory's mark, if it has one.
///
/// # Errors
/// [`Error::Io`].
pub fn remove(place: &Path) -> Result<(), Error> {
    let path = place.join(FILE);
    match fs::remove_file(&path) {
        Err(e) if e.kind() != ErrorKind::NotFound => Err(Error::io("remove", &path)(e)),
        _ => Ok(()),
    }
}
