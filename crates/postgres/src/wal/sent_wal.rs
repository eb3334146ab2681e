//! Reads a server's WAL from its segment files.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use quorate_core::overlap::seam_start;
use quorate_core::{Lsn, TimelineId};

use crate::base::ServerOptions;
use crate::base::files::open;
use crate::wal::timelines;

/// Opens the segment of this timeline that has the byte at `at`.
///
/// # Errors
/// If there is none, or it is a link.
pub fn open_segment(
    options: &ServerOptions,
    timeline: TimelineId,
    at: Lsn,
    segment_bytes: u64,
) -> io::Result<File> {
    open(&timelines::segment_path(&options.data_dir, timeline, at, segment_bytes))
}

/// The WAL before `end` that two nodes compare (R28), from the file that a server with this history
/// would replay. `None` if that is gone.
pub fn read_seam(
    options: &ServerOptions,
    (timeline, forks): (TimelineId, &[(TimelineId, Lsn)]),
    end: Lsn,
    segment_bytes: u64,
) -> Option<Vec<u8>> {
    let start = seam_start(end, segment_bytes);
    let first_page = start.0 - start.0 % segment_bytes;
    let begun = timelines::parts(timeline, forks)
        .filter(|(_, begin, _)| begin.0 < first_page + segment_bytes);
    let paths =
        begun.map(|(it, ..)| timelines::segment_path(&options.data_dir, it, start, segment_bytes));
    let path = paths.filter(|path| timelines::has_content(path, first_page)).last()?;
    let mut wal = vec![0; end.bytes_since(start) as usize];
    open(&path).ok()?.read_exact_at(&mut wal, start.0 - first_page).ok()?;
    Some(wal)
}
