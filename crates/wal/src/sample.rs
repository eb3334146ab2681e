//! Writes WAL as PostgreSQL lays it out, for tests.

use std::ops::ControlFlow;

use quorate_core::Lsn;
use quorate_core::limits::WAL_PAGE_BYTES;

use crate::event::{self, Kind};
use crate::reader::{ALIGN, CONTINUES, RECORD_HEADER, page_header_bytes};
use crate::{Format, Patch, Reader, Record, Time};

/// Bytes of a sample's segment.
pub const SEGMENT: u64 = 1 << 20;

/// Where a record begins and ends.
pub type Span = (Lsn, Lsn);

/// WAL from the beginning of segment 1 on. A clone continues as another timeline does.
#[derive(Debug, Clone)]
pub struct Sample {
    format: &'static Format,
    bytes: Vec<u8>,
    last: u64,
    /// Flags of the next page.
    flags: u16,
}

impl Default for Sample {
    fn default() -> Self {
        Self::of(&Format::ALL[0])
    }
}

impl Sample {
    /// WAL of the oldest version, without a record.
    pub fn new() -> Self {
        Self::default()
    }

    /// WAL of any version, without a record.
    pub fn of(format: &'static Format) -> Self {
        Self { format, bytes: Vec::new(), last: 0, flags: 0 }
    }

    /// The position of the first byte.
    pub fn begin(&self) -> Lsn {
        Lsn(SEGMENT)
    }

    /// The position after the last byte.
    pub fn end(&self) -> Lsn {
        Lsn(SEGMENT + self.bytes.len() as u64)
    }

    /// All bytes.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The records, as a [`Reader`] finds them.
    pub fn records(&self) -> Vec<Record> {
        let mut records = Vec::new();
        let mut see = |record| {
            records.push(record);
            ControlFlow::Continue(())
        };
        let read = Reader::new(self.begin(), SEGMENT).push(&self.bytes, &mut see);
        assert_eq!(read, Ok(ControlFlow::Continue(())));
        records
    }

    /// Replaces bytes.
    pub fn patch(&mut self, patches: &[Patch]) {
        for patch in patches {
            self.bytes[(patch.at.0 - SEGMENT) as usize] = patch.byte;
        }
    }

    /// A record that means nothing to a restore, with so many bytes of data.
    pub fn filler(&mut self, bytes: usize) -> Span {
        self.record((21, 0), 0, &[], &vec![0xAB; bytes])
    }

    /// A commit.
    pub fn commit(&mut self, xid: u32, time: Time) -> Span {
        self.record(event::COMMIT, xid, &[], &time.to_postgres().to_ne_bytes())
    }

    /// A rollback.
    pub fn abort(&mut self, xid: u32, time: Time) -> Span {
        self.record(event::ABORT, xid, &[], &time.to_postgres().to_ne_bytes())
    }

    /// A restore point.
    pub fn point(&mut self, name: &str, time: Time) -> Span {
        let data = [&time.to_postgres().to_ne_bytes()[..], name.as_bytes(), &[0]].concat();
        self.record(event::RESTORE_POINT, 0, &[], &data)
    }

    /// The first record of a new writer.
    pub fn promotion(&mut self) -> Span {
        self.record(event::END_OF_RECOVERY, 0, &[], &[0; 16])
    }

    /// An update in place of a row of `pg_database`.
    pub fn overwrite_database(&mut self, item: u16) -> Span {
        self.record(event::HEAP_INPLACE, 0, &catalog_page(), &item.to_ne_bytes())
    }

    /// The deletion of a row of `pg_database`.
    pub fn delete_database(&mut self, xid: u32, item: u16) -> Span {
        let data = [&xid.to_ne_bytes()[..], &item.to_ne_bytes(), &[0; 2]].concat();
        self.record(event::HEAP_DELETE, xid, &catalog_page(), &data)
    }

    /// The removal of a database's files.
    pub fn remove_database(&mut self, xid: u32) -> Span {
        self.record(event::DATABASE_DROP, xid, &[], &[0; 12])
    }

    /// `CREATE TABLESPACE`.
    pub fn create_tablespace(&mut self, xid: u32, oid: u32, location: &str) -> Span {
        let data = [&oid.to_ne_bytes()[..], location.as_bytes(), &[0]].concat();
        self.record(event::TABLESPACE_CREATE, xid, &[], &data)
    }

    /// `DROP TABLESPACE`.
    pub fn drop_tablespace(&mut self, xid: u32, oid: u32) -> Span {
        self.record(event::TABLESPACE_DROP, xid, &[], &oid.to_ne_bytes())
    }

    /// `pg_switch_wal()`.
    pub fn switch(&mut self) -> Span {
        let (at, _) = self.raw(event::SWITCH, 0, &[]);
        self.pad(SEGMENT);
        (at, self.end())
    }

    /// The first page of a record whose rest a crash lost.
    pub fn crash_in_a_record(&mut self) {
        self.crash_with_flags(self.format.overwrites);
    }

    /// `flags` are those of the page after the crash.
    pub(crate) fn crash_with_flags(&mut self, flags: u16) {
        let last = self.last;
        let (at, _) = self.filler(3 * WAL_PAGE_BYTES as usize);
        self.bytes.truncate((at.0.next_multiple_of(WAL_PAGE_BYTES) - SEGMENT) as usize);
        (self.last, self.flags) = (last, flags);
    }

    /// A record with references to pages, and the data of its operation.
    pub fn record(&mut self, kind: Kind, xid: u32, pages: &[u8], data: &[u8]) -> Span {
        let length = match u8::try_from(data.len()) {
            Ok(short) => vec![255, short],
            Err(_) => [&[254][..], &(data.len() as u32).to_ne_bytes()].concat(),
        };
        self.raw(kind, xid, &[pages, &length, data].concat())
    }

    /// A record with the right checksum, and with any bytes after its header.
    pub fn raw(&mut self, (manager, info): Kind, xid: u32, body: &[u8]) -> Span {
        let length = (RECORD_HEADER + body.len()) as u32;
        let (length, xid, last) =
            (length.to_ne_bytes(), xid.to_ne_bytes(), self.last.to_ne_bytes());
        let header = [&length[..], &xid, &last, &[info, manager, 0, 0]].concat();
        let checksum = crc32c::crc32c_append(crc32c::crc32c(body), &header);
        let record = [&header, &checksum.to_ne_bytes()[..], body].concat();
        self.begin_page(0);
        self.last = self.end().0;
        let mut rest = &record[..];
        while !rest.is_empty() {
            self.begin_page(rest.len() as u32);
            let room = (WAL_PAGE_BYTES - self.end().0 % WAL_PAGE_BYTES) as usize;
            let (part, later) = rest.split_at(room.min(rest.len()));
            self.bytes.extend_from_slice(part);
            rest = later;
        }
        self.pad(ALIGN);
        (Lsn(self.last), self.end())
    }

    /// Writes a page's header, if a page begins here.
    fn begin_page(&mut self, rest: u32) {
        let page = self.end().0;
        if !page.is_multiple_of(WAL_PAGE_BYTES) {
            return;
        }
        let flags = std::mem::take(&mut self.flags) | if rest > 0 { CONTINUES } else { 0 };
        let (magic, flags, timeline) =
            (self.format.page_magic.to_ne_bytes(), flags.to_ne_bytes(), [0; 4]);
        let (address, rest) = (page.to_ne_bytes(), rest.to_ne_bytes());
        let mut header = [&magic[..], &flags, &timeline, &address, &rest].concat();
        header.resize(page_header_bytes(page, SEGMENT) as usize, 0);
        self.bytes.extend(header);
    }

    fn pad(&mut self, unit: u64) {
        self.bytes.resize(self.bytes.len().next_multiple_of(unit as usize), 0);
    }
}

/// A reference to the first page of `pg_database`.
fn catalog_page() -> Vec<u8> {
    let place = [event::GLOBAL, 0, 1262, 0].into_iter().flat_map(u32::to_ne_bytes);
    [0; 4].into_iter().chain(place).collect()
}
