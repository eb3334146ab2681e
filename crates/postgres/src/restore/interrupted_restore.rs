//! The files of a restore that has not ended: its note, and a server that can replay on.

use std::path::{Path, PathBuf};

use quorate_core::Lsn;

use crate::base::files::{Opened, read, remove, replace, sync_dir};
use crate::base::{Error, ServerOptions, tool};
use crate::restore::recovery::{RESTORING, SETTINGS};
use crate::wal::{controldata, timelines};

fn note_file(options: &ServerOptions) -> PathBuf {
    options.data_dir.with_file_name("quorate-restoring.json")
}

/// What a restore has noted about its work; `None` unless one has begun there and not ended.
pub fn note(options: &ServerOptions) -> Option<Vec<u8>> {
    read(&note_file(options)).ok().filter(|_| options.data_dir.with_file_name(RESTORING).exists())
}

/// Replaces or removes the note, durably.
///
/// # Errors
/// [`Error::Io`].
pub fn set_note(options: &ServerOptions, note: Option<&[u8]>) -> Result<(), Error> {
    let file = note_file(options);
    note.map_or_else(|| remove(&file), |note| replace(&file, note, None))?;
    sync_dir(file.parent().unwrap_or(Path::new(".")))
}

/// The length of the backup's own settings. A restore only appends to them.
pub fn settings_bytes(options: &ServerOptions) -> usize {
    String::from_utf8_lossy(&read(&options.data_dir.join(SETTINGS)).unwrap_or_default()).len()
}

/// Prepares a stopped server for another [`restore`](crate::restore), and returns where its replay
/// will begin. `None` if its files cannot be trusted: it has ended recovery, so that anybody may have
/// changed it, or it ran without `fsync`.
///
/// # Errors
/// [`Error::Tool`], [`Error::Io`].
pub async fn reopen(
    options: &ServerOptions,
    backup_from: Lsn,
    settings_bytes: usize,
) -> Result<Option<Lsn>, Error> {
    let (data, control) = (&options.data_dir, controldata::read(options).await?);
    // PostgreSQL renames the label before it replays, and removes the signal before it writes WAL.
    let from = match data.join("backup_label").exists() {
        true => backup_from,
        false if data.join("standby.signal").exists() && syncs(options).await? => control.redo,
        false => return Ok(None),
    };
    let file = data.join(SETTINGS);
    let mut settings = read(&file).map_err(Error::io("read", &file))?;
    settings.truncate(settings_bytes);
    replace(&file, &settings, options.run_as.as_ref())?;
    // These segments were not durable, and the last one may have grown since.
    let wal = data.join("pg_wal");
    let wal = Opened::new(&wal).map_err(Error::io("open", &wal))?;
    for (name, _) in timelines::segments(&wal.join(""), control.segment_bytes)? {
        remove(&wal.join(name))?;
    }
    Ok(Some(from))
}

async fn syncs(options: &ServerOptions) -> Result<bool, Error> {
    let mut command = tool::command(options, "postgres");
    command.args(["-C", "fsync", "-D"]).arg(&options.data_dir).current_dir("/");
    let mut is_on = false;
    tool::run(command, None, |line| is_on |= line.trim() == "on").await?;
    Ok(is_on)
}
