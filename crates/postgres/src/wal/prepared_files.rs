//! Keeps PostgreSQL 17 and later from losing prepared transactions at their start.
//!
//! A backup, a rewind or a crash within a checkpoint can leave a file in `pg_twophase` that is newer
//! than the checkpoint from which replay begins. PostgreSQL means to remove it, and to restore the
//! transaction from the WAL. But `TwoPhaseFilePath` puts a future ID into the epoch before, so the file
//! stays. `PrepareRedoAdd` then skips the record, because a file exists. So Quorate removes it first.

use std::fs;
use std::path::Path;

use quorate_core::Lsn;
use quorate_core::backup::Lineage;
use quorate_wal::patch::is_prepared_after;
use quorate_wal::{ControlFile, Effect};

use crate::base::files::{Opened, remove, sync_dir};
use crate::base::{Error, ServerOptions};
use crate::wal::wal_dir::WalDir;
use crate::wal::wal_scan::first_record;
use crate::wal::{controldata, redo, timelines};

/// The first version whose files have the epoch in their names.
const FIRST_AFFECTED: u32 = 17;

/// Call this before each start. The WAL is in `pg_wal`, or in `more_wal`.
///
/// # Errors
/// [`Error::Io`], and [`Error::Directory`] if there are such files, but the checkpoint is missing.
pub(crate) fn remove_later(options: &ServerOptions, more_wal: &[&Path]) -> Result<(), Error> {
    let path = options.data_dir.join("pg_twophase");
    let entries = fs::read_dir(&path).into_iter().flatten().flatten();
    let mut names: Vec<_> = entries.filter_map(|it| it.file_name().into_string().ok()).collect();
    if names.is_empty() || options.install.major() < FIRST_AFFECTED {
        return Ok(());
    }
    let next_xid = next_xid(&options.data_dir, more_wal)?;
    names.retain(|name| is_prepared_after(name, next_xid));
    let dir = Opened::new(&path).map_err(Error::io("open", &path))?;
    for name in &names {
        remove(&dir.join(name))?;
        tracing::info!(file = name, "replay will restore a prepared transaction from the WAL");
    }
    sync_dir(&dir.join(""))
}

/// That of the checkpoint from which replay begins.
fn next_xid(data: &Path, more_wal: &[&Path]) -> Result<u64, Error> {
    let Some(control) = controldata::file(data) else {
        let path = data.join(ControlFile::PATH);
        let reason =
            "is damaged or of a 32-bit build, so a start could lose a prepared transaction";
        return Err(Error::Directory { path, reason: reason.to_owned() });
    };
    match redo::label(data).map(|(_, at)| at).filter(|at| *at != control.checkpoint()) {
        None => Ok(control.next_xid()),
        Some(at) => in_wal(data, more_wal, at, &control),
    }
}

fn in_wal(data: &Path, more: &[&Path], at: Lsn, control: &ControlFile) -> Result<u64, Error> {
    let timeline = timelines::newest(data)?.max(control.known_end().0);
    let lineage = Lineage { timeline, forks: timelines::forks(data, timeline).unwrap_or_default() };
    let wal = WalDir::of_data(data, lineage, control.segment_bytes()).after(more);
    if let Some(record) = first_record(wal, at)?.filter(|record| record.at == at)
        && let [Effect::Checkpoint(next_xid)] = record.effects[..]
    {
        return Ok(next_xid);
    }
    let reason =
        format!("lacks the WAL of its checkpoint at {at}, which its prepared transactions need");
    Err(Error::Directory { path: data.to_owned(), reason })
}
