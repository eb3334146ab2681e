//! What `pg_upgrade` leaves out, and other servers and programs rely on.

use std::fs::{self, OpenOptions};
use std::io::Write;

use crate::base::files::sync_dir;
use crate::base::{Error, ServerOptions, tool};
use crate::wal::controldata::ControlData;

/// How far the new version's WAL begins beyond the old one's, which grows until the switch. Consumers of
/// slots skip changes at positions that they have seen.
const WAL_AHEAD_BYTES: u64 = 1 << 44;

const COMMIT_TIMES: &str = "pg_commit_ts";

/// Moves the WAL of a converted directory ahead, and gives it the old one's commit times. Regions decide
/// conflicts by those.
pub(crate) async fn complete(
    (old, new): (&ServerOptions, &ServerOptions),
    control: &ControlData,
) -> Result<(), Error> {
    let segment = (control.redo.0 + WAL_AHEAD_BYTES) / control.segment_bytes;
    let per_file = (1 << 32) / control.segment_bytes;
    let mut reset = tool::command(new, "pg_resetwal");
    reset.arg("-l").arg(format!("{:08X}{:08X}{:08X}", 1, segment / per_file, segment % per_file));
    if let Some(oldest) = control.oldest_commit_time {
        copy_commit_times(old, new)?;
        reset.arg("-c").arg(format!("{oldest},0"));
    }
    reset.arg("-D").arg(&new.data_dir).current_dir(&new.data_dir);
    tool::run(reset, None, |_| {}).await?.success("pg_resetwal").map(drop)
}

/// Writes over the new files without shortening them: their ends belong to `pg_upgrade`'s own
/// transactions, and PostgreSQL fails on a missing page.
fn copy_commit_times(old: &ServerOptions, new: &ServerOptions) -> Result<(), Error> {
    let (from, to) = (old.data_dir.join(COMMIT_TIMES), new.data_dir.join(COMMIT_TIMES));
    for entry in fs::read_dir(&from).map_err(Error::io("list", &from))? {
        let entry = entry.map_err(Error::io("list", &from))?;
        let path = to.join(entry.file_name());
        let copy = || {
            let mut file =
                OpenOptions::new().write(true).create(true).truncate(false).open(&path)?;
            file.write_all(&fs::read(entry.path())?)?;
            if let Some(user) = &new.run_as {
                std::os::unix::fs::fchown(&file, Some(user.uid), Some(user.gid))?;
            }
            file.sync_all()
        };
        copy().map_err(Error::io("write", &path))?;
    }
    sync_dir(&to)
}
