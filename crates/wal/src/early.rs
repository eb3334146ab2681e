//! Finds the whole records in WAL that PostgreSQL has written, but perhaps not flushed.

use std::ops::ControlFlow;

use quorate_core::Lsn;

use crate::{Reader, Record};

/// The place between two records of one segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Boundary {
    /// Where the next record or page begins.
    pub at: Lsn,
    /// Where the record before it begins.
    previous: Lsn,
    segment_bytes: u64,
}

/// The result of [`Boundary::advance`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Advance {
    /// The end of the last whole record.
    pub to: Boundary,
    /// Whether more bytes could complete another record.
    pub needs_more: bool,
}

impl Boundary {
    /// The last boundary in a part of one page, after a record that begins at `from` or later. `page`
    /// begins with the header of the page of `from`.
    pub fn last_in(page: &[u8], from: Lsn, segment_bytes: u64) -> Option<Self> {
        scan(Reader::from_page(from, segment_bytes), page, segment_bytes).0
    }

    /// Reads the bytes that follow this boundary. A record that reaches the segment's end does not
    /// count, such as a switch to the next segment.
    pub fn advance(self, wal: &[u8]) -> Advance {
        let reader = Reader::after_record(self.previous, self.at, self.segment_bytes);
        let (last, needs_more) = scan(reader, wal, self.segment_bytes);
        Advance { to: last.unwrap_or(self), needs_more }
    }
}

fn scan(mut reader: Reader, wal: &[u8], segment_bytes: u64) -> (Option<Boundary>, bool) {
    let begin = reader.position().0;
    let end = (begin + wal.len() as u64).min(begin - begin % segment_bytes + segment_bytes - 1);
    let mut last = None;
    let read = reader.push(wal, &mut |record: Record| {
        if record.end.0 > end {
            return ControlFlow::Break(());
        }
        last = Some(Boundary { at: record.end, previous: record.at, segment_bytes });
        ControlFlow::Continue(())
    });
    (last, read.is_ok_and(|flow| flow.is_continue()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::{SEGMENT, Sample};

    /// A sample with one record, and the boundary after it.
    fn begun() -> (Sample, Boundary) {
        let mut sample = Sample::new();
        let (_, end) = sample.filler(100);
        let boundary = Boundary::last_in(sample.bytes(), sample.begin(), SEGMENT).unwrap();
        assert_eq!(boundary.at, end);
        (sample, boundary)
    }

    fn after(sample: &Sample, boundary: Boundary) -> Vec<u8> {
        sample.bytes()[boundary.at.bytes_since(sample.begin()) as usize..].to_vec()
    }

    #[test]
    fn only_whole_records_count() {
        let (mut sample, boundary) = begun();
        let ((_, first), (_, second)) = (sample.filler(20_000), sample.filler(300));
        let mut wal = after(&sample, boundary);
        let cut = boundary.advance(&wal[..wal.len() - 8]);
        assert_eq!((cut.to.at, cut.needs_more), (first, true));
        wal.extend([0; 64]);
        let whole = boundary.advance(&wal);
        assert_eq!((whole.to.at, whole.needs_more), (second, false));
        wal[10_000] ^= 1;
        assert_eq!(boundary.advance(&wal), Advance { to: boundary, needs_more: false });
    }

    #[test]
    fn a_malformed_record_with_the_right_checksum_does_not_count() {
        let (mut sample, boundary) = begun();
        let (_, end) = sample.delete_database(7, 1);
        sample.raw((10, 0), 7, &[0; 40]);
        sample.filler(50);
        assert_eq!(boundary.advance(&after(&sample, boundary)).to.at, end);
    }

    #[test]
    fn the_end_of_a_segment_is_left_to_the_wal_sender() {
        let (mut switched, boundary) = begun();
        let (_, end) = switched.filler(50);
        switched.switch();
        assert_eq!(boundary.advance(&after(&switched, boundary)).to.at, end);
        let (mut long, boundary) = begun();
        long.filler(SEGMENT as usize);
        assert_eq!(boundary.advance(&after(&long, boundary)).to, boundary);
    }
}
