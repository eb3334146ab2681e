//! Lets a former writer replay all its WAL before PostgreSQL calls its data consistent.
//!
//! A promotion leaves its position in `pg_control` as the minimum recovery point, until the first
//! checkpoint ends. A primary never advances that point, and its crash recovery ignores it. But
//! `InitWalRecovery` trusts it in a standby, which then opens while its files are ahead of replay. If
//! the writer has dropped a table since, replay can end with "WAL contains references to invalid
//! pages" at each start. Without the point, a standby begins with crash recovery.

use std::os::unix::fs::FileExt;
use std::path::Path;

use quorate_wal::ControlFile;

use crate::base::Error;
use crate::base::files::open_to_write;
use crate::wal::{controldata, redo};

/// Call this before each start.
///
/// # Errors
/// [`Error::Io`].
pub(crate) fn clear(data_dir: &Path) -> Result<(), Error> {
    let cleared = controldata::file(data_dir).and_then(|file| file.without_promotion_point());
    // A backup's label says where that data becomes consistent.
    let Some(cleared) = cleared.filter(|_| redo::label(data_dir).is_none()) else { return Ok(()) };
    let path = data_dir.join(ControlFile::PATH);
    // As PostgreSQL writes it: one sector in place, which needs no free space.
    let write = || {
        let file = open_to_write(&path)?;
        file.write_all_at(cleared.bytes(), 0)?;
        file.sync_all()
    };
    write().map_err(Error::io("write", &path))?;
    tracing::info!("beginning with crash recovery, because no checkpoint followed the promotion");
    Ok(())
}
