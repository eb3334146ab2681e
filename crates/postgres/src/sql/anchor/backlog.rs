//! The WAL that consumers have yet to read, which may be older than a node's copy of the data.

use std::collections::BTreeSet;
use std::fs::OpenOptions;
use std::io::Write;
use std::ops::{ControlFlow, Range};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use quorate_core::backup::Lineage;
use quorate_core::{Lsn, TimelineId};
use quorate_wal::{Event, Record};
use rustix::fs::OFlags;

use super::{Session, state_file, with_files};
use crate::base::files::{make, open_or_make, sync_dir};
use crate::base::{Error, ServerOptions};
use crate::wal::timelines::Position;
use crate::wal::wal_dir::WalDir;
use crate::wal::wal_scan::WalScan;
use crate::wal::{controldata, timelines};

/// A server's WAL up to a position.
#[derive(Debug, Clone)]
pub struct Backlog {
    /// The position, and the server's history.
    pub end: Position,
    options: Arc<ServerOptions>,
    segment_bytes: u64,
}

impl Backlog {
    /// The WAL up to `lsn`. Without a timeline, the files show it.
    ///
    /// # Errors
    /// [`Error::Io`], [`Error::Unreadable`].
    pub async fn up_to(
        options: &Arc<ServerOptions>,
        (timeline, lsn): (Option<TimelineId>, Lsn),
        segment_bytes: u64,
    ) -> Result<Self, Error> {
        let find = move |options: &ServerOptions| match timeline {
            Some(tli) => Ok(Position { tli, lsn, forks: timelines::history(options, tli)? }),
            None => timelines::position_at(options, lsn, segment_bytes),
        };
        let end = with_files(options, find).await?;
        Ok(Self { end, options: Arc::clone(options), segment_bytes })
    }

    /// The WAL before a stopped server's last checkpoint.
    ///
    /// # Errors
    /// [`Error::Io`], [`Error::Tool`], [`Error::Unreadable`].
    pub async fn of_stopped(options: &Arc<ServerOptions>) -> Result<Self, Error> {
        let control = controldata::read(options).await?;
        Self::up_to(options, (Some(control.timeline), control.redo), control.segment_bytes).await
    }

    /// The segments from a position on that the server lacks, oldest first.
    ///
    /// # Errors
    /// [`Error::Io`].
    pub async fn missing(&self, from: Lsn) -> Result<Vec<String>, Error> {
        let size = self.segment_bytes;
        let list = move |it: &ServerOptions| timelines::segments(&it.data_dir.join("pg_wal"), size);
        let present = with_files(&self.options, list).await?;
        let present: BTreeSet<String> = present.into_iter().map(|(name, _)| name).collect();
        // Decoding reads a segment only from the file that has all of it.
        let history = self.wal().history;
        let needed = (from.0 / size..self.end.lsn.0 / size).map(|n| history.name_at(n * size));
        Ok(needed.filter(|name| !present.contains(name)).collect())
    }

    /// Copies a segment from the writer. It is of the local history, so the end of the WAL stays.
    ///
    /// # Errors
    /// [`Error::Anchor`] if the writer lacks it too, [`Error::Sql`], [`Error::Io`].
    pub async fn fetch(&self, writer: &Session, segment: &str) -> Result<(), Error> {
        let path = format!("pg_wal/{segment}");
        let gone = || Error::Anchor(format!("the writer lacks the WAL segment {segment}"));
        let content = writer.read(&path).await?.ok_or_else(gone)?;
        let store = move |options: &ServerOptions| {
            let owner = options.run_as.as_ref();
            make(&options.data_dir.join(path), owner, |file| file.write_all(&content))?;
            sync_dir(&options.data_dir.join("pg_wal"))
        };
        with_files(&self.options, store).await
    }

    /// Whether this WAL has a vacuum, or anything like it.
    pub(super) async fn may_remove_rows(&self, range: Range<Lsn>) -> Result<bool, Error> {
        let this = self.clone();
        let search =
            move |_: &ServerOptions| this.any(range, |record| Ok(record.may_remove_rows()));
        with_files(&self.options, search).await
    }

    /// Writes the files that `VACUUM FULL` of a catalog leaves for decoding, as replay does. A server
    /// deletes them while it has no valid slot, and would then silently decode with wrong columns.
    pub(super) async fn restore_mappings(&self, range: Range<Lsn>) -> Result<(), Error> {
        let this = self.clone();
        let restore = move |options: &ServerOptions| {
            let dir = state_file::open(options, "pg_logical/mappings")?;
            this.any(range.clone(), |record| {
                if let Some(Event::Rewrite(mapping)) = &record.event
                    && mapping.began >= range.start
                {
                    let (path, owner) = (dir.join(&mapping.file), options.run_as.as_ref());
                    let mut how = OpenOptions::new();
                    let file = open_or_make(&path, how.write(true), OFlags::empty(), owner);
                    let written = file.and_then(|file| {
                        file.write_all_at(&mapping.entries, mapping.offset)?;
                        file.sync_all()
                    });
                    written.map_err(Error::io("write", &path))?;
                }
                Ok(false)
            })?;
            sync_dir(&dir.join(""))
        };
        with_files(&self.options, restore).await
    }

    /// Whether a record of the range passes the test. Fails unless all WAL before it is intact.
    fn any(
        &self,
        range: Range<Lsn>,
        mut test: impl FnMut(&Record) -> Result<bool, Error>,
    ) -> Result<bool, Error> {
        let mut scan = WalScan::new(self.wal(), range.start);
        let mut result = None;
        scan.visit(Lsn(u64::MAX), |record| {
            let passes = if record.at < range.end { test(record) } else { Ok(false) };
            if record.end < range.end && matches!(passes, Ok(false)) {
                return ControlFlow::Continue(());
            }
            result = Some(passes);
            ControlFlow::Break(())
        })?;
        result.unwrap_or_else(|| {
            let missing = || format!("the WAL at {} is missing", scan.last_byte());
            Err(Error::Anchor(scan.invalid.map_or_else(missing, |invalid| invalid.to_string())))
        })
    }

    fn wal(&self) -> WalDir {
        let lineage = Lineage { timeline: self.end.tli, forks: self.end.forks.clone() };
        WalDir::of_data(&self.options.data_dir, lineage, self.segment_bytes)
    }
}
