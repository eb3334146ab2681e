//! Archives the history files of timelines that no server used.
//!
//! A restore requests the history files of one timeline after the other. It takes the last one
//! before the first gap for the newest. So the archive must also have the files of skipped numbers
//! (see `timelines`). PostgreSQL archives a WAL file when an empty file `<name>.ready` exists in
//! `archive_status`. Without an archive that file does no harm.
//!
//! No skipped timeline may stay the newest one in an archive, because it has no parent. A server
//! archives these files when it already writes on a later timeline. With `archive_mode = always` it
//! archives them earlier; if its promotion then fails, the next writer's timeline is still later.
//!
//! Nor may such a file replace a real history in the archive. A copied server lacks the history
//! files before its own timeline, and has reservations instead. So only timelines between a
//! writer's and its parent's count as skipped.

use std::path::{Path, PathBuf};

use quorate_core::TimelineId;

use crate::base::files::{remove, replace, sync_dir};
use crate::base::{Error, ServerOptions, User};
use crate::wal::timelines;

fn status_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("pg_wal/archive_status")
}

fn companion(data_dir: &Path, tli: TimelineId, ending: &str) -> PathBuf {
    status_dir(data_dir).join(format!("{:08X}.history.{ending}", tli.0))
}

/// Marks the history file of a skipped timeline for the archive, once. Returns whether it did.
pub(crate) fn archive(
    data_dir: &Path,
    tli: TimelineId,
    owner: Option<&User>,
) -> Result<bool, Error> {
    let is = |ending| companion(data_dir, tli, ending).exists();
    if is("done") || is("ready") || !status_dir(data_dir).exists() {
        return Ok(false);
    }
    replace(&companion(data_dir, tli, "ready"), b"", owner)
}

/// Removes the archive's marks of a timeline whose history file is being removed.
pub(crate) fn forget(data_dir: &Path, tli: TimelineId) -> Result<(), Error> {
    ["ready", "done"].iter().try_for_each(|e| remove(&companion(data_dir, tli, e)).map(drop))
}

/// Marks the timelines skipped right before the writer's timeline, if an earlier release did not.
/// Returns how many it marked.
///
/// # Errors
/// [`Error::Io`].
pub fn archive_skipped(options: &ServerOptions, written: TimelineId) -> Result<usize, Error> {
    archive_below(&options.data_dir, options.run_as.as_ref(), written)
}

fn archive_below(
    data_dir: &Path,
    owner: Option<&User>,
    written: TimelineId,
) -> Result<usize, Error> {
    let forks = timelines::forks(data_dir, written)?;
    let parent = forks.last().map_or(TimelineId(1), |(parent, _)| *parent);
    let mut count = 0;
    for tli in timelines::reserved(data_dir, written)? {
        if tli > parent {
            count += usize::from(archive(data_dir, tli, owner)?);
        }
    }
    if count > 0 {
        sync_dir(&status_dir(data_dir))?;
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::base::install::Install;

    #[test]
    fn each_skipped_timeline_is_archived_once_and_none_before_its_time() {
        let dir = tempfile::tempdir().unwrap();
        let wal = dir.path().join("pg_wal");
        fs::create_dir_all(wal.join("archive_status")).unwrap();
        let reserved = "# reserved by Quorate: no server has used this timeline\n";
        let third = "1\t0/1000100\tx\n2\t0/3000100\tx\n";
        let sixth = format!("{third}3\t0/4000100\tx\n");
        let files = [(2, reserved), (3, third), (4, reserved), (5, reserved), (6, sixth.as_str())];
        for (tli, text) in files.into_iter().chain([(7, reserved)]) {
            fs::write(wal.join(format!("{tli:08X}.history")), text).unwrap();
        }
        fs::write(wal.join("archive_status/00000005.history.done"), "").unwrap();
        let archive = || archive_below(dir.path(), None, TimelineId(6)).unwrap();
        assert_eq!((archive(), archive()), (1, 0));
        let is = |tli: u32, ending| companion(dir.path(), TimelineId(tli), ending).exists();
        assert!(is(4, "ready") && !is(7, "ready"));
        assert!(!is(3, "ready"), "PostgreSQL's own");
        assert!(!is(2, "ready"), "the archive has the real one");
        forget(dir.path(), TimelineId(4)).unwrap();
        assert!(!is(4, "ready"));
    }

    #[test]
    fn a_copy_archives_no_timeline_before_its_own() {
        let dir = tempfile::tempdir().unwrap();
        let wal = dir.path().join("pg_wal");
        fs::create_dir_all(wal.join("archive_status")).unwrap();
        // A base backup brings the history of its own timeline alone.
        fs::write(wal.join("00000004.history"), "3\t0/3000100\tx\n").unwrap();
        let options = ServerOptions {
            install: Install::imagined(),
            data_dir: dir.path().to_owned(),
            run_dir: "/x/run".into(),
            relay_dir: "/x/relay".into(),
            log_file: "/x/log".into(),
            wal_dir: None,
            environment: Default::default(),
            run_as: None,
        };
        assert_eq!(timelines::reserve(&options, TimelineId(7)).unwrap(), 4);
        let is = |tli: &u32| companion(dir.path(), TimelineId(*tli), "ready").exists();
        let archived: Vec<u32> = (1..=7).filter(is).collect();
        assert_eq!(archived, [5, 6]);
    }
}
