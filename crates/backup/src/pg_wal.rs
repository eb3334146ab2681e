//! Reads the WAL files of a running server, which PostgreSQL may recycle at any time.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use quorate_core::backup::{Lineage, Segment, Wal};
use quorate_core::{Lsn, TimelineId};

use crate::Error;
use crate::limits::{CHUNK, FIRST_WAL_BYTES, TEXT_MAX};

#[derive(Debug)]
pub(crate) struct PgWal {
    pub(crate) dir: PathBuf,
    pub(crate) segment_bytes: u64,
}

/// The open file of a segment.
pub(crate) struct SegmentFile {
    file: File,
    path: PathBuf,
}

/// The position that the first page of a segment carries; `None` for bytes that are no page. PostgreSQL
/// writes in the byte order of its host.
pub(crate) fn address(page: &[u8]) -> Option<Lsn> {
    let (magic, address) = (page.first_chunk::<2>()?, page.get(8..)?.first_chunk::<8>()?);
    (u16::from_ne_bytes(*magic) != 0).then(|| Lsn(u64::from_ne_bytes(*address)))
}

impl PgWal {
    /// Opens a segment; `None` when the server lacks it. A recycled or preallocated file carries
    /// its old position, or none.
    pub(crate) fn open(&self, segment: Segment) -> Result<Option<SegmentFile>, Error> {
        let path = self.dir.join(segment.file_name(self.segment_bytes));
        let file = match File::open(&path) {
            Ok(file) => file,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(e) => return Err(Error::io("read", &path)(e)),
        };
        let mut page = [0; 16];
        let begins = file.read_exact_at(&mut page, 0).is_ok()
            && address(&page) == Some(segment.begin(self.segment_bytes));
        Ok(begins.then_some(SegmentFile { file, path }))
    }

    /// The oldest position that a new archive can begin with.
    ///
    /// # Errors
    /// [`Error::NoWal`] when there is nothing of this history.
    pub(crate) fn first(&self, lineage: &Lineage) -> Result<Lsn, Error> {
        let entries = fs::read_dir(&self.dir).map_err(Error::io("read", &self.dir))?;
        let parse = |name: &str| Segment::parse(name, self.segment_bytes);
        let mut numbers: Vec<u64> = entries
            .flatten()
            .filter_map(|entry| parse(entry.file_name().to_str()?))
            .filter(|s| *s == Wal::file_for(lineage, s.number, self.segment_bytes))
            .map(|segment| segment.number)
            .collect();
        numbers.sort_unstable();
        let mut first: Option<u64> = None;
        let mut left = FIRST_WAL_BYTES / self.segment_bytes;
        for number in numbers.into_iter().rev() {
            let is_next = first.is_none_or(|first| number + 1 == first);
            if first.is_some() && (!is_next || left == 0) {
                break;
            }
            if self.open(Wal::file_for(lineage, number, self.segment_bytes))?.is_some() {
                first = Some(number);
                left = left.saturating_sub(1);
            } else if first.is_some() {
                break;
            }
        }
        let none = || self.lacks(format!("WAL of timeline {}", lineage.timeline));
        first.map(|number| Lsn(number * self.segment_bytes)).ok_or_else(none)
    }

    pub(crate) fn lacks(&self, what: String) -> Error {
        Error::NoWal { dir: self.dir.clone(), what }
    }

    /// The history files up to a timeline, those of timelines that no server used included.
    pub(crate) fn histories(&self, newest: TimelineId) -> Result<Vec<(TimelineId, String)>, Error> {
        let mut histories = Vec::new();
        for entry in fs::read_dir(&self.dir).map_err(Error::io("read", &self.dir))?.flatten() {
            let name = entry.file_name();
            let Some(digits) = name.to_str().and_then(|name| name.strip_suffix(".history")) else {
                continue;
            };
            let Ok(number) = u32::from_str_radix(digits, 16) else { continue };
            if number <= newest.0 {
                histories.push((TimelineId(number), text(&entry.path())?));
            }
        }
        histories.sort_unstable();
        Ok(histories)
    }
}

fn text(path: &Path) -> Result<String, Error> {
    let mut text = String::new();
    let read = File::open(path).and_then(|file| file.take(TEXT_MAX).read_to_string(&mut text));
    read.map_err(Error::io("read", path))?;
    Ok(text)
}

impl SegmentFile {
    /// Gives the bytes from `from` up to `to` to `take`. Returns whether all were this segment's:
    /// PostgreSQL may have recycled the file meanwhile.
    pub(crate) fn read(
        &self,
        (from, to): (u64, u64),
        mut take: impl FnMut(&[u8]) -> Result<(), Error>,
    ) -> Result<bool, Error> {
        let mut buf = vec![0; CHUNK];
        let mut at = from;
        while at < to {
            let n = usize::try_from(to - at).unwrap_or(CHUNK).min(CHUNK);
            self.file.read_exact_at(&mut buf[..n], at).map_err(Error::io("read", &self.path))?;
            take(&buf[..n])?;
            at += n as u64;
        }
        let named = fs::metadata(&self.path).map(|meta| (meta.dev(), meta.ino())).ok();
        let read = self.file.metadata().map(|meta| (meta.dev(), meta.ino())).ok();
        Ok(named.is_some() && named == read)
    }
}
