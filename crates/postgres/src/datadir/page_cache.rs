//! Reads blocks of tables and indexes into the kernel's cache.
//!
//! This takes no lock in PostgreSQL and evicts none of its buffers. An extent is only a hint: its
//! file may not exist yet, or no longer.

use std::fs::File;
use std::io::{self, IoSliceMut};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Advice, Mode, OFlags};
use rustix::io::{ReadWriteFlags, preadv2};

use crate::base::ServerOptions;
use crate::datadir::tablespaces;

/// An extent has one bit for each of its blocks.
pub(crate) const EXTENT_BLOCKS: u32 = u64::BITS;
/// The sizes with which PostgreSQL is built by default.
const BLOCK_BYTES: u64 = 8192;
const SEGMENT_BYTES: u64 = 1 << 30;

const DEFAULT_TABLESPACE: u32 = 1663;
const GLOBAL_TABLESPACE: u32 = 1664;
/// The suffixes of a relation's files, by the number of the fork.
const FORKS: [&str; 4] = ["", "_fsm", "_vm", "_init"];

/// Some of 64 neighbouring blocks. It consists of numbers, so it can name only a relation's file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Extent {
    tablespace: u32,
    database: u32,
    file: u32,
    fork: &'static str,
    /// Its first byte in the fork.
    offset: u64,
    blocks: u64,
}

/// What an extent has cost the disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskReads {
    /// Their number.
    pub count: u32,
    /// Their total size.
    pub bytes: u64,
}

impl Extent {
    /// Reads a line of [`Admin::buffers`](crate::Admin::buffers).
    pub fn parse(line: &str) -> Option<Self> {
        let mut words = line.split(' ');
        let mut number = || words.next()?.parse::<u32>().ok();
        Some(Self {
            tablespace: number()?,
            database: number()?,
            file: number()?,
            fork: FORKS.get(number()? as usize)?,
            offset: u64::from(number()?) * u64::from(EXTENT_BLOCKS) * BLOCK_BYTES,
            blocks: u64::from_str_radix(words.next()?, 16).ok()?,
        })
    }

    /// The size of its blocks.
    pub fn bytes(&self) -> u64 {
        u64::from(self.blocks.count_ones()) * BLOCK_BYTES
    }

    /// Reads its blocks, also the cached ones, so that the kernel keeps them. Waits for the disk.
    ///
    /// # Errors
    /// If the file is missing or cannot be read.
    pub fn read(&self, server: &ServerOptions) -> io::Result<DiskReads> {
        let path = self.path(&server.data_dir, server.install.major());
        let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::open(
            path.ok_or(io::ErrorKind::NotFound)?,
            flags,
            Mode::empty(),
        )?);
        // Reading ahead would exceed the caller's rate, for blocks that nobody needs.
        rustix::fs::fadvise(&file, 0, None, Advice::Random)?;
        let (mut buffer, mut reads) = (vec![0; self.bytes() as usize], DiskReads::default());
        for (first, count) in runs(self.blocks) {
            let at = self.offset % SEGMENT_BYTES + first * BLOCK_BYTES;
            let run = &mut buffer[..(count * BLOCK_BYTES) as usize];
            // On a file system without this flag, every block counts as a read of the disk.
            let cached = preadv2(&file, &mut [IoSliceMut::new(run)], at, ReadWriteFlags::NOWAIT);
            let cached = cached.unwrap_or(0);
            let bytes = file.read_at(&mut run[cached..], at + cached as u64)?;
            reads.count += u32::from(bytes > 0);
            reads.bytes += bytes as u64;
        }
        Ok(reads)
    }

    fn path(&self, data_dir: &Path, major: u32) -> Option<PathBuf> {
        let Self { database, file, fork, .. } = self;
        let dir = match self.tablespace {
            GLOBAL_TABLESPACE => data_dir.join("global"),
            DEFAULT_TABLESPACE => data_dir.join(format!("base/{database}")),
            other => {
                let place = data_dir.join(format!("pg_tblspc/{other}"));
                tablespaces::entries(&place, &format!("PG_{major}_"))
                    .pop()?
                    .join(database.to_string())
            }
        };
        Some(dir.join(match self.offset / SEGMENT_BYTES {
            0 => format!("{file}{fork}"),
            segment => format!("{file}{fork}.{segment}"),
        }))
    }
}

/// The first bit and the length of each run of ones.
fn runs(mut bits: u64) -> impl Iterator<Item = (u64, u64)> {
    std::iter::from_fn(move || {
        let first = bits.trailing_zeros();
        let count = bits.checked_shr(first)?.trailing_ones();
        bits &= u64::MAX.checked_shl(first + count).unwrap_or(0);
        Some((first.into(), count.into()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbouring_blocks_are_one_read() {
        let all = |bits| runs(bits).collect::<Vec<_>>();
        assert_eq!(all(0), []);
        assert_eq!(all(u64::MAX), [(0, 64)]);
        assert_eq!(all(0x8000_0000_0000_000d), [(0, 1), (2, 2), (63, 1)]);
    }

    #[test]
    fn a_line_names_a_file_of_a_relation_or_none() {
        let dir = tempfile::tempdir().unwrap();
        for version in ["PG_15_1", "PG_18_2"] {
            std::fs::create_dir_all(dir.path().join("pg_tblspc/9").join(version)).unwrap();
        }
        for (line, file) in [
            ("1663 5 77 0 2047 1", Some("base/5/77")),
            ("1663 5 77 1 2048 1", Some("base/5/77_fsm.1")),
            ("1664 0 77 2 0 1", Some("global/77_vm")),
            ("9 5 77 0 4294967295 1", Some("pg_tblspc/9/PG_15_1/5/77.2097151")),
            ("8 5 77 0 0 1", None),
            ("1663 5 77 4 0 1", None),
            ("1663 .. 77 0 0 1", None),
            ("1663 5", None),
        ] {
            let path = Extent::parse(line).and_then(|extent| extent.path(dir.path(), 15));
            assert_eq!(path, file.map(|file| dir.path().join(file)), "{line}");
        }
    }
}
