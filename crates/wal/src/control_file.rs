//! PostgreSQL's `global/pg_control`, as `pg_control.h` of versions 15 to 18 lays it out on 64-bit hosts.

use std::ops::Range;

use quorate_core::limits::WAL_PAGE_BYTES;
use quorate_core::{Lsn, TimelineId};

use crate::patch::PAGE_BYTES;
use crate::reader::field;

const VERSION: usize = 8;
const CATALOG_VERSION: usize = 12;
const STATE: usize = 16;
const CHECKPOINT: usize = 32;
const REDO: usize = 40;
const TIMELINE: usize = 48;
const NEXT_XID: usize = 64;
const MIN_RECOVERY: usize = 136;
const MIN_RECOVERY_TIMELINE: usize = 144;
const BACKUP_START: usize = 152;
const PAGE_SIZE: usize = 216;
const FILE_PAGES: usize = 220;
const WAL_PAGE_SIZE: usize = 224;
const SEGMENT_SIZE: usize = 228;
/// The system identifier and the versions; the sizes, and whether pages have checksums.
const IDENTITY: [Range<usize>; 2] = [0..16, 204..256];

const SHUT_DOWN: u32 = 1;
const SHUT_DOWN_IN_RECOVERY: u32 = 2;
const SHUTTING_DOWN: u32 = 3;
const IN_PRODUCTION: u32 = 6;

/// A control file of a known layout, with the right checksum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ControlFile([u8; Self::BYTES]);

impl ControlFile {
    /// The part of the file that PostgreSQL may use. Zeros follow.
    pub const BYTES: usize = 512;
    /// The file's size.
    pub const FILE_BYTES: u64 = 8192;
    /// Its place in a data directory.
    pub const PATH: &str = "global/pg_control";

    /// `None` for another layout or page size, and for a file that was read while it changed.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        Self::with_any_page_size(bytes).filter(|this| {
            u64::from(this.u32(PAGE_SIZE)) == PAGE_BYTES
                && u64::from(this.u32(WAL_PAGE_SIZE)) == WAL_PAGE_BYTES
        })
    }

    /// The same for a reader of its checkpoint alone.
    pub fn with_any_page_size(bytes: &[u8]) -> Option<Self> {
        let this = Self(field(bytes, 0)?);
        let place = this.checksum_place()?;
        let is_known = crc32c::crc32c(&bytes[..place]) == this.u32(place)
            && this.segment_bytes().is_power_of_two()
            && this.file_pages() > 0;
        is_known.then_some(this)
    }

    /// The used part of the file.
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Whether the pages and the WAL of the two servers can be mixed.
    pub fn is_like(&self, other: &Self) -> bool {
        IDENTITY.into_iter().all(|part| self.0[part.clone()] == other.0[part])
    }

    /// The number in the names of tablespaces' directories.
    pub fn catalog_version(&self) -> u32 {
        self.u32(CATALOG_VERSION)
    }

    /// Where the last checkpoint's record begins.
    pub fn checkpoint(&self) -> Lsn {
        Lsn(self.u64(CHECKPOINT))
    }

    /// Where replay begins.
    pub fn redo(&self) -> Lsn {
        Lsn(self.u64(REDO))
    }

    /// The checkpoint's timeline.
    pub fn timeline(&self) -> TimelineId {
        TimelineId(self.u32(TIMELINE))
    }

    /// The checkpoint's next transaction ID, with its epoch.
    pub fn next_xid(&self) -> u64 {
        self.u64(NEXT_XID)
    }

    /// The server has had WAL at least of this timeline, and up to this position.
    pub fn known_end(&self) -> (TimelineId, Lsn) {
        let timeline = self.timeline().max(TimelineId(self.u32(MIN_RECOVERY_TIMELINE)));
        (timeline, Lsn(self.u64(MIN_RECOVERY).max(self.u64(CHECKPOINT).saturating_add(1))))
    }

    /// Whether replay has yet to reach the end of a base backup.
    pub fn is_in_backup(&self) -> bool {
        self.u64(BACKUP_START) != 0
    }

    /// Whether the server made the checkpoint as a primary. Only such a one clears the minimum recovery
    /// point of a promotion.
    pub fn is_own_checkpoint(&self) -> bool {
        [SHUT_DOWN, SHUTTING_DOWN, IN_PRODUCTION].contains(&self.u32(STATE))
            && self.u64(MIN_RECOVERY) == 0
    }

    /// Pages in each full file of a relation.
    pub fn file_pages(&self) -> u64 {
        self.u32(FILE_PAGES).into()
    }

    /// Bytes of a WAL segment.
    pub fn segment_bytes(&self) -> u64 {
        self.u32(SEGMENT_SIZE).into()
    }

    /// The file of a standby that replays from this checkpoint, and opens only at `end`. It claims a
    /// clean shutdown, so that PostgreSQL does not flush all files once more.
    #[must_use]
    pub fn opening_at(&self, timeline: TimelineId, end: Lsn) -> Self {
        let mut new = self.clone();
        new.put(STATE, &SHUT_DOWN_IN_RECOVERY.to_ne_bytes());
        new.put(MIN_RECOVERY, &end.0.to_ne_bytes());
        new.put(MIN_RECOVERY_TIMELINE, &timeline.0.to_ne_bytes());
        new
    }

    /// A primary's file, for tests.
    #[cfg(test)]
    pub(crate) fn sample(checkpoint: Lsn) -> Self {
        let mut new = Self([0; Self::BYTES]);
        let sizes = [(PAGE_SIZE, 8192), (FILE_PAGES, 100), (WAL_PAGE_SIZE, 8192)];
        let others = [(VERSION, 1800), (STATE, IN_PRODUCTION), (SEGMENT_SIZE, 1 << 20)];
        for (at, value) in sizes.into_iter().chain(others) {
            new.put(at, &value.to_ne_bytes());
        }
        new.put(CHECKPOINT, &checkpoint.0.to_ne_bytes());
        new.put(REDO, &checkpoint.0.to_ne_bytes());
        new
    }

    fn put(&mut self, at: usize, value: &[u8]) {
        self.0[at..at + value.len()].copy_from_slice(value);
        if let Some(place) = self.checksum_place() {
            let checksum = crc32c::crc32c(&self.0[..place]);
            self.0[place..place + 4].copy_from_slice(&checksum.to_ne_bytes());
        }
    }

    fn checksum_place(&self) -> Option<usize> {
        match self.u32(VERSION) {
            1300 | 1700 => Some(288),
            1800 => Some(292),
            _ => None,
        }
    }

    fn u32(&self, at: usize) -> u32 {
        field(&self.0, at).map_or(0, u32::from_ne_bytes)
    }

    fn u64(&self, at: usize) -> u64 {
        field(&self.0, at).map_or(0, u64::from_ne_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_page_size_allows_no_patch_but_has_a_checkpoint() {
        let mut file = ControlFile::sample(Lsn(7));
        file.put(PAGE_SIZE, &32_768_u32.to_ne_bytes());
        assert_eq!(ControlFile::parse(file.bytes()), None);
        assert_eq!(ControlFile::with_any_page_size(file.bytes()).unwrap().checkpoint(), Lsn(7));
    }
}
