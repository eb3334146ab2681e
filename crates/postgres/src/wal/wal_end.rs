//! Finds the end of a stopped server's WAL, which its node reports in elections.

use quorate_core::backup::Lineage;
use quorate_core::{Lsn, TimelineId};
use quorate_wal::Reader;

use crate::base::files::blocking;
use crate::base::{Error, ServerOptions};
use crate::wal::controldata::ControlData;
use crate::wal::timelines;
use crate::wal::wal_dir::WalDir;
use crate::wal::wal_scan::WalScan;

/// The end of a stopped server's WAL, with its timeline. This is the end of the last complete
/// record, or of the valid pages of an incomplete one. `None` if the WAL ends before the position
/// that the data needs.
///
/// # Errors
/// [`Error::Io`], [`Error::Unreadable`] when there is no WAL at all.
pub async fn log_end(
    options: &ServerOptions,
    control: &ControlData,
) -> Result<Option<(TimelineId, Lsn)>, Error> {
    let data_dir = options.data_dir.clone();
    let size = control.segment_bytes;
    let needed = control.redo.max(control.min_recovery_end);
    let find = move || {
        let timeline = timelines::held(&data_dir, Lsn(u64::MAX), size)?;
        let forks = timelines::forks(&data_dir, timeline)?;
        let known = needed.max(forks.last().map_or(Lsn(0), |(_, at)| *at));
        let wal = WalDir::of_data(&data_dir, Lineage { timeline, forks }, size);
        Ok(end_after(&wal, known)?.map(|end| (timeline, end)))
    };
    blocking(&options.data_dir, find).await
}

/// A record ends at `known`, perhaps the last one. It may have begun several segments before, and only
/// a whole record proves that the bytes after it follow it.
fn end_after(wal: &WalDir, known: Lsn) -> Result<Option<Lsn>, Error> {
    let size = wal.history.segment_bytes;
    let starts = (0..=known.0.saturating_sub(1) / size).rev().map(|number| Lsn(number * size));
    for start in starts.take_while(|start| wal.file_at(*start).is_some()) {
        let mut scan = WalScan::new(wal.clone(), start);
        scan.read_to(Lsn(u64::MAX))?;
        if scan.last.is_some() {
            return Ok(Some(scan.last_byte()).filter(|end| *end >= known));
        }
    }
    Ok(None)
}

/// Whether the last record before `end` is a primary's shutdown checkpoint.
///
/// # Errors
/// [`Error::Io`], [`Error::Unreadable`].
pub async fn ends_with_shutdown(
    options: &ServerOptions,
    (timeline, end): (TimelineId, Lsn),
    segment_bytes: u64,
) -> Result<bool, Error> {
    /// More than a checkpoint's record and a page's header.
    const RECORD_BYTES_MAX: u64 = 256;
    let data_dir = options.data_dir.clone();
    let find = move || {
        let lineage = Lineage { timeline, forks: timelines::forks(&data_dir, timeline)? };
        let wal = WalDir::of_data(&data_dir, lineage, segment_bytes);
        let before = end.0.saturating_sub(RECORD_BYTES_MAX);
        // A server that archives begins a new segment first, so the one before ends with zeros.
        for start in [before, before.max(wal.history.segment_start(end))] {
            let mut scan = WalScan::with(wal.clone(), Reader::from_page(Lsn(start), segment_bytes));
            scan.read_to(end)?;
            if scan.last.is_some_and(|last| last.is_shutdown_checkpoint()) {
                return Ok(true);
            }
        }
        Ok(false)
    };
    blocking(&options.data_dir, find).await
}
