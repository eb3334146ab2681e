//! The WAL that a node sends to others by itself, without a WAL sender.

use std::fs::File;
use std::io;

use quorate_core::backup::Lineage;
use quorate_core::overlap::seam_start;
use quorate_core::{Lsn, TimelineId};

use crate::base::ServerOptions;
use crate::base::files::open;
use crate::wal::timelines;
use crate::wal::wal_dir::WalDir;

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
    let lineage = Lineage { timeline, forks: forks.to_vec() };
    let wal = WalDir::of_data(&options.data_dir, lineage, segment_bytes);
    wal.read_exact(start, end.bytes_since(start)).ok()?
}
