//! The file with a node's bookmarks (rule 1).

use std::sync::Arc;

use quorate_core::Lsn;
use quorate_wal::ControlFile;
use quorate_wal::patch::{Bookmark, Bookmarks};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::Transfers;
use crate::base::files::{Opened, read, remove, replace, sync_dir};
use crate::base::limits::BOOKMARK_WAIT;
use crate::base::{Error, ServerOptions};
use crate::sql::Admin;

/// It describes only this copy of the data. So it lies within it, under a name that backups skip and
/// `pg_rewind` removes.
pub(super) const PATH: &str = "global/pgsql_tmp.quorate-bookmarks";

pub(super) fn saved(options: &ServerOptions) -> Bookmarks {
    Bookmarks::parse(&read(&options.data_dir.join(PATH)).unwrap_or_default())
}

/// The control file, unless it is another server's that came with a backup.
pub(super) fn own_control(options: &ServerOptions) -> Option<ControlFile> {
    if options.data_dir.join("backup_label").try_exists().unwrap_or(true) {
        return None;
    }
    crate::wal::controldata::file(&options.data_dir).filter(ControlFile::has_usual_pages)
}

pub(crate) fn forget(options: &ServerOptions) -> Result<(), Error> {
    remove(&options.data_dir.join(PATH)).map(drop)
}

impl Transfers {
    /// Saves a bookmark if there is a new checkpoint. Call this often with a running server's `admin`,
    /// and without it before a start. Returns where the last checkpoint's WAL begins.
    ///
    /// # Errors
    /// [`Error::Io`].
    pub async fn bookmark(&self, admin: Option<&Admin>) -> Result<Option<Lsn>, Error> {
        let turn = self.turn().await;
        let lost =
            |error: tokio::task::JoinError| Error::io("read", &self.options.data_dir)(error.into());
        let options = Arc::clone(&self.options);
        let found = spawn_blocking(move || Some((own_control(&options)?, saved(&options))));
        let Some((control, mut all)) = found.await.map_err(lost)? else { return Ok(None) };
        let redo = Some(control.redo());
        if all.has(&control) {
            return Ok(redo);
        }
        let seen = match admin.filter(|_| !control.is_own_checkpoint()) {
            Some(admin) => wal_end(admin).await,
            None => None,
        };
        let Some(bookmark) = Bookmark::of(control, seen) else { return Ok(redo) };
        all.add(bookmark);
        let options = Arc::clone(&self.options);
        let save = move || {
            let _turn = turn;
            let path = options.data_dir.join("global");
            let dir = Opened::new(&path).map_err(Error::io("open", &path))?;
            let file = dir.join(PATH.trim_start_matches("global/"));
            replace(&file, &all.encode(), options.run_as.as_ref())?;
            sync_dir(&dir.join(""))
        };
        spawn_blocking(save).await.map_err(lost)?.map(|()| redo)
    }
}

async fn wal_end(admin: &Admin) -> Option<Lsn> {
    let probe = timeout(BOOKMARK_WAIT, Box::pin(admin.probe())).await.ok()?.ok()?;
    probe.flushed.or(probe.received.max(probe.replayed))
}
