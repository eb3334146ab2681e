//! Reads the WAL of one history from local segment files.

use std::io::ErrorKind;
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use quorate_core::{Lsn, TimelineId};
use quorate_wal::limits::SPAN_BYTES;
use quorate_wal::{Reader, Record};

use crate::base::Error;
use crate::base::files::open;
use crate::wal::timelines;

/// A timeline with its ancestors.
#[derive(Debug, Clone)]
pub(crate) struct History {
    pub(crate) timeline: TimelineId,
    pub(crate) forks: Vec<(TimelineId, Lsn)>,
    pub(crate) segment_bytes: u64,
}

impl History {
    /// The file that replay reads at this position: that of the segment's newest timeline.
    pub(crate) fn file_at(&self, at: u64) -> String {
        let number = at / self.segment_bytes;
        let parts = timelines::parts(self.timeline, &self.forks);
        let begun = parts.filter(|(_, begin, _)| begin.0 / self.segment_bytes <= number).last();
        let timeline = begun.map_or(self.timeline, |(timeline, ..)| timeline);
        timelines::segment_name(timeline, number, self.segment_bytes)
    }

    /// Where the segment of this position begins.
    pub(crate) fn segment_start(&self, at: Lsn) -> u64 {
        at.0 - at.0 % self.segment_bytes
    }
}

/// The segments of a history, each in one of some directories.
pub(crate) struct LocalWal {
    pub(crate) dirs: Vec<PathBuf>,
    pub(crate) history: History,
}

impl LocalWal {
    /// [`SPAN_BYTES`] from a multiple of these on. `None` if no file has them.
    pub(crate) fn span(&self, at: u64) -> Result<Option<Vec<u8>>, Error> {
        let mut bytes = vec![0; SPAN_BYTES as usize];
        let offset = at % self.history.segment_bytes;
        for path in self.dirs.iter().map(|dir| dir.join(self.history.file_at(at))) {
            match open(&path).and_then(|file| file.read_exact_at(&mut bytes, offset)) {
                Ok(()) => return Ok(Some(bytes)),
                Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) => {}
                Err(e) => return Err(Error::io("read", &path)(e)),
            }
        }
        Ok(None)
    }

    /// The first complete record from a position on.
    pub(crate) fn record_from(&self, from: Lsn) -> Result<Option<Record>, Error> {
        let mut reader = Reader::with_effects(from, self.history.segment_bytes);
        let mut found = None;
        let mut see = |record| {
            found = Some(record);
            ControlFlow::Break(())
        };
        while let Some(bytes) = self.span(reader.position().0)? {
            if reader.push(&bytes, &mut see) != Ok(ControlFlow::Continue(())) {
                break;
            }
        }
        Ok(found)
    }
}
