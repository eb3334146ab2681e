//! The frames in which early WAL travels to a standby, and lies in its tail.
//!
//! ```text
//!   │ checksum 4 │ length 4 │ run 8 │ start 8 │ timeline 4 │ WAL… │      numbers are big-endian
//! ```
//!
//! A tail holds one run, from its first byte on. Behind it lie the remains of earlier runs, with
//! users' rows in them. The ID of a run is random, so that nobody can write a row that continues one.

use std::ops::ControlFlow;

use quorate_core::limits::{TAIL_BYTES, TAIL_FRAME_HEADER};
use quorate_core::overlap::TailSpan;
use quorate_core::{Lsn, TimelineId};

use crate::reader::{Reader, field};

const HEADER: usize = TAIL_FRAME_HEADER as usize;
const CHECKSUM: usize = 4;

/// Whole WAL records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Frame<'a> {
    /// The run that they belong to.
    pub run: u64,
    /// The writer's timeline.
    pub timeline: TimelineId,
    /// Their position.
    pub start: Lsn,
    /// Their bytes.
    pub wal: &'a [u8],
}

/// Bytes that are no frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a frame of early WAL is damaged")]
pub struct Damaged;

impl<'a> Frame<'a> {
    /// Appends the frame.
    pub fn put(&self, out: &mut Vec<u8>) {
        let at = out.len();
        out.extend([0; CHECKSUM]);
        out.extend((self.wal.len() as u32).to_be_bytes());
        out.extend(self.run.to_be_bytes());
        out.extend(self.start.0.to_be_bytes());
        out.extend(self.timeline.0.to_be_bytes());
        out.extend(self.wal);
        let checksum = crc32c::crc32c(&out[at + CHECKSUM..]);
        out[at..at + CHECKSUM].copy_from_slice(&checksum.to_be_bytes());
    }

    /// The first frame of these bytes. `None` while it is incomplete.
    ///
    /// # Errors
    /// [`Damaged`].
    pub fn parse(bytes: &'a [u8]) -> Result<Option<Self>, Damaged> {
        let short = |at| field(bytes, at).map_or(0, u32::from_be_bytes);
        let long = |at| field(bytes, at).map_or(0, u64::from_be_bytes);
        let length = short(4);
        if u64::from(length) > TAIL_BYTES || long(16).checked_add(length.into()).is_none() {
            return Err(Damaged);
        }
        let Some(whole) = bytes.get(..HEADER + length as usize) else { return Ok(None) };
        if crc32c::crc32c(&whole[CHECKSUM..]) != short(0) {
            return Err(Damaged);
        }
        let (timeline, start) = (TimelineId(short(24)), Lsn(long(16)));
        Ok(Some(Self { run: long(8), timeline, start, wal: &whole[HEADER..] }))
    }

    /// Its size with the header.
    pub fn size(&self) -> usize {
        HEADER + self.wal.len()
    }

    /// Where its last record ends.
    pub fn end(&self) -> Lsn {
        Lsn(self.start.0 + self.wal.len() as u64)
    }
}

/// The WAL in the content of a tail, if it has any.
pub fn read(mut file: &[u8]) -> Option<(TailSpan, Vec<u8>)> {
    let first = Frame::parse(file).ok()??;
    let mut span = TailSpan { timeline: first.timeline, start: first.start, end: first.start };
    let mut wal = Vec::new();
    while let Ok(Some(frame)) = Frame::parse(file)
        && (frame.run, frame.start) == (first.run, span.end)
    {
        wal.extend_from_slice(frame.wal);
        span.end = frame.end();
        file = &file[frame.size()..];
    }
    Some((span, wal))
}

/// Where the records in a tail's WAL end. `None` if any of them is invalid.
pub fn record_ends(start: Lsn, wal: &[u8], segment_bytes: u64) -> Option<Vec<Lsn>> {
    let mut ends = Vec::new();
    let read = Reader::at_boundary(start, segment_bytes).push(wal, &mut |record| {
        ends.push(record.end);
        ControlFlow::Continue(())
    });
    read.is_ok().then_some(ends)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn tail(frames: &[(u64, u64, &[u8])]) -> Vec<u8> {
        let mut file = Vec::new();
        for &(run, start, wal) in frames {
            Frame { run, timeline: TimelineId(3), start: Lsn(start), wal }.put(&mut file);
        }
        file
    }

    /// Tails outlive upgrades of Quorate.
    #[test]
    fn the_format_stays() {
        let file = tail(&[(1, 2, b"w")]);
        let rest = [&[0, 0, 0, 1][..], &[0; 7], &[1], &[0; 7], &[2], &[0, 0, 0, 3], b"w"].concat();
        assert_eq!(file, [&crc32c::crc32c(&rest).to_be_bytes()[..], &rest].concat());
    }

    #[test]
    fn a_tail_ends_at_another_run_at_a_gap_and_at_zeros() {
        assert_eq!(read(&[0; 100]), None);
        for after in [tail(&[(8, 14, b"ef")]), tail(&[(7, 15, b"ef")]), vec![0; 100]] {
            let file = [tail(&[(7, 10, b"ab"), (7, 12, b"cd")]), after].concat();
            let span = TailSpan { timeline: TimelineId(3), start: Lsn(10), end: Lsn(14) };
            assert_eq!(read(&file), Some((span, b"abcd".to_vec())));
        }
    }

    proptest! {
        #[test]
        fn damage_ends_the_tail_before_its_frame(at in 0..3 * (HEADER + 2), flip in 1..=u8::MAX) {
            let mut file = tail(&[(7, 10, b"ab"), (7, 12, b"cd"), (7, 14, b"ef")]);
            file[at] ^= flip;
            let wal = read(&file).map(|(_, wal)| wal).unwrap_or_default();
            prop_assert_eq!(&wal[..], &b"abcdef"[..at / (HEADER + 2) * 2]);
        }
    }
}
