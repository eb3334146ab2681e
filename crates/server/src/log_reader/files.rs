//! A log's rotated files and its current one, as one sequence of bytes.
//!
//! A rotation may copy a file, so a file is known by its first bytes, which hold a time.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use quorate_api::logs::LogCursor;
use quorate_core::state::WallMillis;
use quorate_postgres::limits::LOG_FILES_KEPT;
use rustix::fs::{Mode, OFlags};
use sha2::{Digest, Sha256};

/// The number of first bytes that identify a file.
const HEAD_BYTES: u64 = 256;

/// The files that are not empty, oldest first.
pub(super) struct Files(Vec<Part>);

struct Part {
    file: File,
    head: Vec<u8>,
    /// The position of its first byte in the sequence.
    start: u64,
    len: u64,
    modified: WallMillis,
}

impl Files {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let mut parts = Vec::new();
        // A rotation moves content in this direction, so we may meet it twice, but cannot miss it.
        let rotated = (1..=LOG_FILES_KEPT).map(|n| path.with_extension(format!("log.{n}")));
        for path in [path.to_owned()].into_iter().chain(rotated) {
            let file = match open(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                file => file?,
            };
            let found = file.metadata()?;
            let modified = (found.mtime() * 1000 + found.mtime_nsec() / 1_000_000).max(0) as u64;
            let head = read_at(&file, 0, found.len().min(HEAD_BYTES))?;
            parts.push(Part { file, head, start: 0, len: found.len(), modified });
        }
        parts.retain(|part| part.len > 0);
        parts.dedup_by(|a, b| a.head == b.head);
        parts.reverse();
        let mut start = 0;
        for part in &mut parts {
            part.start = start;
            start += part.len;
        }
        Ok(Self(parts))
    }

    pub(super) fn end(&self) -> u64 {
        self.0.last().map_or(0, |part| part.start + part.len)
    }

    /// The position at which the newest file begins. Zero if the log was never rotated.
    pub(super) fn newest(&self) -> u64 {
        self.0.last().map_or(0, |part| part.start)
    }

    /// The time of the last write to the file that ends at this position or later.
    pub(super) fn modified(&self, position: u64) -> WallMillis {
        self.before(position).map_or(0, |part| part.modified)
    }

    /// Up to `most` bytes. Fails with `UnexpectedEof` if a rotation has truncated a file meanwhile.
    pub(super) fn read(&self, from: u64, most: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        for part in &self.0 {
            let [from, to] =
                [from, from + most].map(|it| it.saturating_sub(part.start).min(part.len));
            bytes.extend(read_at(&part.file, from, to - from)?);
            if read_at(&part.file, 0, part.head.len() as u64)? != part.head {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(bytes)
    }

    pub(super) fn cursor(&self, position: u64) -> LogCursor {
        self.before(position).map_or_else(LogCursor::default, |part| {
            let offset = position - part.start;
            LogCursor { file: part.hash(offset), offset, within: None }
        })
    }

    /// `None` if the cursor's file is gone.
    pub(super) fn position(&self, LogCursor { file, offset, .. }: LogCursor) -> Option<u64> {
        if offset == 0 {
            return Some(0);
        }
        let part = self.0.iter().rfind(|part| offset <= part.len && part.hash(offset) == file)?;
        Some(part.start + offset)
    }

    fn before(&self, position: u64) -> Option<&Part> {
        self.0.iter().rfind(|part| part.start < position)
    }
}

impl Part {
    /// Covers only bytes before the offset, because the file may have had no more then.
    fn hash(&self, offset: u64) -> u32 {
        let hash = Sha256::digest(&self.head[..offset.min(HEAD_BYTES) as usize]);
        u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]])
    }
}

/// If Quorate runs as root, a link of PostgreSQL's user must not lead it to another file.
pub(super) fn open(path: &Path) -> io::Result<File> {
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    Ok(rustix::fs::open(path, flags, Mode::empty())?.into())
}

fn read_at(file: &File, offset: u64, len: u64) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; len as usize];
    file.read_exact_at(&mut bytes, offset).map(|()| bytes)
}
