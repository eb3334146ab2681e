//! Rotates PostgreSQL's log file.
//!
//! The file stays open for as long as the server runs, so it is copied and then truncated.
//! Lines that arrive between the last read and the truncation are lost.

use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind};

use rustix::fs::OFlags;

use crate::base::files::{open_or_make, remove, with_suffix};
use crate::base::limits::LOG_FILES_KEPT;
use crate::base::{Error, ServerOptions};

/// Moves the log's content to `<file>.1` if it exceeds `bytes`. Older files get higher numbers.
///
/// # Errors
/// [`Error::Io`]. The log then keeps its content.
pub fn rotate_log(options: &ServerOptions, bytes: u64) -> Result<(), Error> {
    let path = &options.log_file;
    if !fs::symlink_metadata(path).is_ok_and(|meta| meta.is_file() && meta.len() > bytes) {
        return Ok(());
    }
    let numbered = |n: u32| with_suffix(path, &format!(".{n}"));
    let unfinished = with_suffix(path, ".quorate-tmp");
    remove(&unfinished)?;
    let rotate = || -> io::Result<()> {
        let open = |path| {
            let mut how = OpenOptions::new();
            open_or_make(path, how.read(true).write(true), OFlags::empty(), options.run_as.as_ref())
        };
        let (mut log, mut copy) = (open(path)?, open(&unfinished)?);
        io::copy(&mut log, &mut copy)?;
        for n in (1..LOG_FILES_KEPT).rev() {
            match fs::rename(numbered(n), numbered(n + 1)) {
                Err(e) if e.kind() != ErrorKind::NotFound => return Err(e),
                Ok(()) | Err(_) => {}
            }
        }
        fs::rename(&unfinished, numbered(1))?;
        io::copy(&mut log, &mut copy)?;
        log.set_len(0)
    };
    let rotated = rotate().map_err(Error::io("rotate", path));
    remove(&unfinished)?;
    rotated
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;
    use crate::base::install::Install;

    #[test]
    fn a_server_keeps_writing_to_a_rotated_log_and_old_files_go() {
        let dir = tempfile::tempdir().unwrap();
        let install = Install::imagined();
        let options = crate::restore::recovery::home(install, None, dir.path());
        let read = |suffix| fs::read_to_string(with_suffix(&options.log_file, suffix)).unwrap();
        let mut server =
            OpenOptions::new().create(true).append(true).open(&options.log_file).unwrap();
        for line in 1..=7 {
            writeln!(server, "line {line}").unwrap();
            rotate_log(&options, 4).unwrap();
        }
        write!(server, "last").unwrap();
        rotate_log(&options, 4).unwrap();
        assert_eq!(["", ".1", ".4"].map(read), ["last", "line 7\n", "line 4\n"]);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 5);
    }
}
