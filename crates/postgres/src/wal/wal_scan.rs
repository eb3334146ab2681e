//! Finds the last whole record in a directory of WAL, with the checks of PostgreSQL's replay.

use std::fs::File;
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use quorate_core::backup::Lineage;
use quorate_core::{Lsn, TimelineId};
use quorate_wal::{Invalid, Reader, Record};

use crate::base::{Error, ServerOptions, files};
use crate::wal::controldata::ControlData;
use crate::wal::{redo, timelines};

/// Bytes of one read. It divides every size of segments.
const CHUNK: u64 = 128 * 1024;

/// Bytes of a record's header, which ends with the checksum.
const RECORD_HEADER: u64 = 24;

/// Reads the records of one history. Its calls block.
#[derive(Debug)]
pub struct WalScan {
    dir: PathBuf,
    history: Lineage,
    segment_bytes: u64,
    reader: Reader,
    /// The last whole record so far.
    pub last: Option<Record>,
    /// The bytes that have ended the scan.
    pub invalid: Option<Invalid>,
}

impl WalScan {
    /// Begins with the record at `from`.
    pub fn new(dir: PathBuf, history: Lineage, from: Lsn, segment_bytes: u64) -> Self {
        let reader = Reader::new(from, segment_bytes);
        Self { dir, history, segment_bytes, reader, last: None, invalid: None }
    }

    /// Reads on, up to `limit` or the end of the WAL.
    ///
    /// # Errors
    /// [`Error::Io`].
    pub fn read_to(&mut self, limit: Lsn) -> Result<(), Error> {
        while self.invalid.is_none() {
            let bytes = self.chunk(self.reader.position(), limit)?;
            if bytes.is_empty() {
                break;
            }
            let mut see = |record| {
                self.last = Some(record);
                ControlFlow::Continue(())
            };
            self.invalid = self.reader.push(&bytes, &mut see).err();
        }
        Ok(())
    }

    /// Where the valid WAL ends. Of a record that began before the first segment, all valid pages count.
    pub fn stop(&self) -> Lsn {
        let invalid = self.invalid.map(|invalid| invalid.at);
        // Any bytes can look like the beginning of a long record.
        self.reader.unfinished().or(invalid).unwrap_or(self.reader.position())
    }

    /// The next bytes from `at` on, from the file that a server would replay. Empty without one.
    fn chunk(&self, at: Lsn, limit: Lsn) -> Result<Vec<u8>, Error> {
        let size = self.segment_bytes;
        let (number, offset) = (at.0 / size, at.0 % size);
        let file = timelines::parts(self.history.timeline, &self.history.forks)
            .filter(|(_, begin, end)| begin.0 / size <= number && at < *end)
            .map(|(it, _, end)| (self.dir.join(timelines::segment_name(it, number, size)), end))
            .filter(|(path, _)| timelines::has_content(path, number * size))
            .last();
        let Some((path, end)) = file else { return Ok(Vec::new()) };
        let mut bytes =
            vec![0; end.min(limit).bytes_since(at).min(CHUNK - offset % CHUNK) as usize];
        let read = |file: File| file.read_at(&mut bytes, offset);
        let length = files::open(&path).and_then(read).map_err(Error::io("read", &path))?;
        bytes.truncate(length);
        Ok(bytes)
    }
}

/// The WAL that a stopped server would replay at its next start.
#[derive(Debug)]
pub struct ReplayableWal {
    scan: WalScan,
    /// Its last whole record.
    pub last: Record,
}

impl ReplayableWal {
    /// Reads all of it, and blocks meanwhile. `None` if even its first record is missing.
    ///
    /// # Errors
    /// [`Error::Io`], [`Error::Unreadable`].
    pub fn read(options: &ServerOptions, control: &ControlData) -> Result<Option<Self>, Error> {
        let (dir, size) = (&options.data_dir, control.segment_bytes);
        let timeline =
            timelines::held(dir, Lsn(u64::MAX), size)?.max(control.min_recovery_timeline);
        let history = Lineage { timeline, forks: timelines::forks(dir, timeline)? };
        let from = redo::label(dir).map_or(control.redo, |(redo, _)| redo);
        let mut scan = WalScan::new(dir.join("pg_wal"), history, from, size);
        scan.read_to(Lsn(u64::MAX))?;
        Ok(scan.last.take().map(|last| Self { scan, last }))
    }

    /// The timeline of the last record.
    pub fn timeline(&self) -> TimelineId {
        let Lineage { timeline, forks } = &self.scan.history;
        forks.iter().find(|(_, end)| self.last.end <= *end).map_or(*timeline, |(it, _)| *it)
    }

    /// Whether other WAL has the same bytes where this ends. Copies of a cluster can write different
    /// WAL with the same timelines and positions.
    ///
    /// # Errors
    /// [`Error::Io`].
    pub fn is_part_of(&self, other: &WalScan) -> Result<bool, Error> {
        let at = self.last.at.0;
        let (from, to) = (Lsn(at - at % CHUNK), Lsn(at + RECORD_HEADER));
        Ok(self.scan.chunk(from, to)? == other.chunk(from, to)?)
    }
}
