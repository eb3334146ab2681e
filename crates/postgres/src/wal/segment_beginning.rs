//! How much of a segment a standby need not receive again.
//!
//! A walreceiver always asks for a whole segment, so that its file has no hole
//! (`RequestXLogStreaming`). It writes each piece at the position that the piece names, into the
//! existing file (`XLogWalRcvWrite`). So a stream may begin later if that file has the beginning.

use std::fs::File;
use std::os::unix::fs::FileExt;

use quorate_core::limits::WAL_PAGE_BYTES;
use quorate_core::{Lsn, TimelineId};

use crate::base::ServerOptions;
use crate::base::files::open;
use crate::wal::timelines::segment_path;

/// Where a page's header has the page's own position, `xlp_pageaddr`.
const ADDRESS_OFFSET: u64 = 8;

/// Where a stream of `timeline` may begin instead of `from`, the start of a segment.
///
/// The result lies before `replayed`: replay has checked that WAL, while later WAL may be torn, and
/// must arrive again.
pub fn stream_start(
    options: &ServerOptions,
    (timeline, from): (TimelineId, Lsn),
    replayed: Lsn,
    segment_bytes: u64,
) -> Lsn {
    match open(&segment_path(&options.data_dir, timeline, from, segment_bytes)) {
        Ok(file) => last_page(&file, from, replayed),
        Err(_) => from,
    }
}

/// The last page before `end` that only written pages precede. A new or recycled file has pages with
/// other addresses.
fn last_page(file: &File, from: Lsn, end: Lsn) -> Lsn {
    let is_written = |page: &u64| {
        let mut address = [0; 8];
        file.read_exact_at(&mut address, page - from.0 + ADDRESS_OFFSET).is_ok()
            && u64::from_ne_bytes(address) == *page
    };
    let pages = (from.0..end.0).step_by(WAL_PAGE_BYTES as usize);
    pages.take_while(is_written).last().map_or(from, Lsn)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_replayed_pages_without_a_hole_before_them_are_skipped() {
        let page = |number: u64| Lsn((3 << 24) + number * WAL_PAGE_BYTES);
        let file = tempfile::tempfile().unwrap();
        assert_eq!(last_page(&file, page(0), page(9)), page(0), "an empty file");
        for number in [0, 1, 2, 3, 5, 6] {
            let at = number * WAL_PAGE_BYTES + ADDRESS_OFFSET;
            file.write_all_at(&page(number).0.to_ne_bytes(), at).unwrap();
        }
        assert_eq!(last_page(&file, page(0), Lsn(page(2).0 + 8)), page(2));
        assert_eq!(last_page(&file, page(0), page(2)), page(1), "a timeline may end at page 2");
        assert_eq!(last_page(&file, page(0), page(7)), page(3), "a hole");
        assert_eq!(last_page(&file, page(0), Lsn(8)), page(0), "replay is in an earlier segment");
        assert_eq!(last_page(&file, page(2048), page(2051)), page(2048), "a recycled file");
    }
}
