//! Checks the list of a record's parts, as strictly as PostgreSQL's `DecodeXLogRecord`.
//!
//! A standby that cannot decode a record with the right checksum logs that, and goes on with the next
//! one. So a record that is torn in this list must never reach a tail.

use quorate_core::limits::WAL_PAGE_BYTES;

use crate::event::{Cursor, Raw};
use crate::reader::RECORD_HEADER;

const LAST_PAGE_ID: u8 = 32;
const TOP_XID: u8 = 252;
const ORIGIN: u8 = 253;
const LONG_DATA: u8 = 254;
const SHORT_DATA: u8 = 255;

pub(crate) fn is_well_formed(raw: &Raw<'_>) -> bool {
    listed_length(raw) == Some(raw.length)
}

fn listed_length(raw: &Raw<'_>) -> Option<u64> {
    let mut list = Cursor { bytes: raw.bytes, at: RECORD_HEADER };
    let (mut payload, mut last_page, mut main) = (0, None, None);
    while main.is_none() && list.at as u64 + payload < raw.length {
        match list.u8()? {
            SHORT_DATA => main = Some(u64::from(list.u8()?)),
            LONG_DATA => main = Some(list.u32()?.into()),
            ORIGIN => drop(list.skip(2)?),
            TOP_XID => drop(list.skip(4)?),
            id if id <= LAST_PAGE_ID && Some(id) > last_page => {
                payload += page_payload(&mut list, last_page.replace(id).is_none())?;
            }
            _ => return None,
        }
    }
    Some(list.at as u64 + payload + main.unwrap_or(0))
}

fn page_payload(list: &mut Cursor<'_>, is_first: bool) -> Option<u64> {
    const HAS_IMAGE: u8 = 0x10;
    const HAS_DATA: u8 = 0x20;
    const SAME_FILE: u8 = 0x80;
    let flags = list.u8()?;
    let data = length(list).filter(|data| (*data > 0) == (flags & HAS_DATA != 0))?;
    let image = if flags & HAS_IMAGE == 0 { 0 } else { image_length(list)? };
    let names_file = flags & SAME_FILE == 0;
    list.skip(if names_file { 16 } else { 4 })?;
    (names_file || !is_first).then_some(data + image)
}

fn image_length(list: &mut Cursor<'_>) -> Option<u64> {
    const HAS_HOLE: u8 = 0x01;
    const COMPRESSED: u8 = 0x04 | 0x08 | 0x10;
    let (bytes, hole_at, flags) = (length(list)?, length(list)?, list.u8()?);
    let (has_hole, is_compressed) = (flags & HAS_HOLE != 0, flags & COMPRESSED != 0);
    if has_hole && is_compressed {
        length(list).filter(|hole| *hole > 0)?;
    }
    // With other pages than the usual ones, some images wait for the WAL sender.
    let is_whole = bytes == WAL_PAGE_BYTES;
    (has_hole == (hole_at > 0) && is_whole != (has_hole || is_compressed)).then_some(bytes)
}

fn length(list: &mut Cursor<'_>) -> Option<u64> {
    list.take().map(u16::from_ne_bytes).map(u64::from)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn accepts(list: &[&[u8]], payload: u64) -> bool {
        let bytes = [&[0; RECORD_HEADER][..], &list.concat()].concat();
        let length = bytes.len() as u64 + payload;
        is_well_formed(&Raw { bytes: &bytes, length, at: 0, format: None, segment_bytes: 0 })
    }

    #[test]
    fn zeros_in_the_list_of_pages_are_noticed() {
        let (nine, none) = (&9_u16.to_ne_bytes()[..], &[0; 2][..]);
        let update = [&[0, 0x20], nine, &[7; 16], &[1, 0x80], none, &[7; 4], &[SHORT_DATA, 3]];
        assert!(accepts(&update, 12));
        assert!(!accepts(&update, 13));
        assert!(!accepts(&update[3..], 3), "the first page names no file");
        for (index, torn) in [(0, [0, 0]), (3, [0, 0x80]), (3, [33, 0x80]), (6, [0, 0])] {
            let mut list = update;
            list[index] = &torn;
            assert!(!accepts(&list, 12), "{list:?}");
        }
    }

    #[test]
    fn an_image_must_fit_its_flags() {
        let image = |bytes: u16, hole_at: u16, rest: &[u8]| {
            let sizes = [bytes.to_ne_bytes(), hole_at.to_ne_bytes()].concat();
            accepts(&[&[0, 0x10, 0, 0], &sizes, rest, &[7; 16]], bytes.into())
        };
        assert!(image(8192, 0, &[2]) && image(500, 40, &[3]));
        assert!(image(500, 0, &[6]) && image(500, 40, &[7, 1, 1]));
        assert!(!image(500, 0, &[0]) && !image(500, 0, &[3]) && !image(500, 40, &[7, 0, 0]));
    }

    proptest! {
        #[test]
        fn a_list_that_ends_with_its_data_fits_one_length(list: Vec<u8>, bytes: u8) {
            let list = [&list[..], &[SHORT_DATA, bytes]];
            prop_assert!(!accepts(&list, 1 << 40));
            prop_assert!(accepts(&list[1..], bytes.into()));
        }
    }
}
