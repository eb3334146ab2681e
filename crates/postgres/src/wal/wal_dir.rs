//! The one reader of a directory of WAL: it chooses the file that has a position, as replay does.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use quorate_core::Lsn;
use quorate_core::backup::{Lineage, Wal};

use crate::base::Error;
use crate::base::files::open;
use crate::wal::timelines;

/// A timeline with its ancestors, in segments of one size.
#[derive(Debug, Clone)]
pub(crate) struct History {
    pub(crate) lineage: Lineage,
    pub(crate) segment_bytes: u64,
}

/// The WAL of one history in local files. Its calls block.
#[derive(Debug, Clone)]
pub struct WalDir {
    /// Of two files with one name, that in the earlier directory counts.
    pub(crate) dirs: Vec<PathBuf>,
    pub(crate) history: History,
}

/// A segment file, of any timeline.
pub(crate) struct SegmentFile {
    pub(crate) name: String,
    pub(crate) path: PathBuf,
    /// The position of its first byte.
    pub(crate) start: u64,
}

impl History {
    /// The name of the file that has the whole segment of this position.
    pub(crate) fn name_at(&self, at: u64) -> String {
        let size = self.segment_bytes;
        Wal::file_for(&self.lineage, at / size, size).file_name(size)
    }

    /// Where the segment of this position begins.
    pub(crate) fn segment_start(&self, at: Lsn) -> u64 {
        at.0 - at.0 % self.segment_bytes
    }
}

impl WalDir {
    /// The files in `dir`.
    pub fn new(dir: PathBuf, lineage: Lineage, segment_bytes: u64) -> Self {
        Self { dirs: vec![dir], history: History { lineage, segment_bytes } }
    }

    /// The files in `pg_wal`.
    pub fn of_data(data_dir: &Path, lineage: Lineage, segment_bytes: u64) -> Self {
        Self::new(data_dir.join("pg_wal"), lineage, segment_bytes)
    }

    /// Prefers the files in other directories, which need not exist.
    pub(crate) fn after(mut self, first: &[&Path]) -> Self {
        self.dirs.splice(..0, first.iter().map(|dir| dir.to_path_buf()));
        self
    }

    /// The file that has the byte at this position, and the position up to which that file counts.
    /// Empty and recycled files have no byte.
    pub fn file_at(&self, at: Lsn) -> Option<(PathBuf, Lsn)> {
        let History { lineage, segment_bytes } = &self.history;
        let start = self.history.segment_start(at);
        lineage.files_at(at, *segment_bytes).find_map(|(segment, end)| {
            let name = segment.file_name(*segment_bytes);
            let mut paths = self.dirs.iter().map(|dir| dir.join(&name));
            let path = paths.find(|path| timelines::has_content(path, start))?;
            Some((path, end.min(Lsn(start + segment_bytes))))
        })
    }

    /// At most so many bytes from `at` on. There are fewer where the file ends, and none without one.
    ///
    /// # Errors
    /// [`Error::Io`].
    pub fn read(&self, at: Lsn, most: u64) -> Result<Vec<u8>, Error> {
        let Some((path, end)) = self.file_at(at) else { return Ok(Vec::new()) };
        read_file(&path, at.0 % self.history.segment_bytes, most.min(end.bytes_since(at)))
    }

    /// Exactly so many bytes of one segment, or `None`.
    pub(crate) fn read_exact(&self, at: Lsn, size: u64) -> Result<Option<Vec<u8>>, Error> {
        Ok(Some(self.read(at, size)?).filter(|bytes| bytes.len() as u64 == size))
    }

    /// The files that may have WAL after `end`: those of its segment, of the next one, whose first page
    /// a power cut may have lost, and each later one that was begun.
    pub(crate) fn files_from(&self, end: Lsn) -> Result<Vec<SegmentFile>, Error> {
        let size = self.history.segment_bytes;
        let last = end.0 / size;
        let mut files = Vec::new();
        for dir in &self.dirs {
            for (name, number) in timelines::segments(dir, size)? {
                let path = dir.join(&name);
                let start = number * size;
                if number >= last && (number <= last + 1 || timelines::has_content(&path, start)) {
                    files.push(SegmentFile { name, path, start });
                }
            }
        }
        Ok(files)
    }
}

/// At most so many bytes of a file.
pub(crate) fn read_file(path: &Path, offset: u64, most: u64) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::with_capacity(most as usize);
    let read = |mut file: File| {
        file.seek(SeekFrom::Start(offset))?;
        file.take(most).read_to_end(&mut bytes)
    };
    open(path).and_then(read).map_err(Error::io("read", path))?;
    Ok(bytes)
}
