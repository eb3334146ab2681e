//! Tells stale WAL from the older content of a recycled segment.

use quorate_core::Lsn;
use quorate_core::limits::WAL_PAGE_BYTES;

use crate::reader::ALIGN;

/// Whether these bytes have a trace of WAL that was written for their position, `at`.
///
/// Each page's header has its own position, and each record's header that of the record before. So
/// this looks for a position at most one page before its own place. A recycled segment has much
/// earlier ones, unless a row happens to contain such a number.
pub fn has_own_wal(at: Lsn, bytes: &[u8]) -> bool {
    let first = at.0.next_multiple_of(ALIGN);
    let (words, _) = bytes.get((first - at.0) as usize..).unwrap_or_default().as_chunks();
    let places = (first..).step_by(ALIGN as usize);
    places.zip(words).any(|(place, word)| {
        let word = u64::from_ne_bytes(*word);
        word.is_multiple_of(ALIGN) && word < place && place - word <= WAL_PAGE_BYTES
    })
}
