//! Removes the hints from a page: the bits that PostgreSQL changes without changing the page's LSN.
//!
//! If a reader sets a hint while a checkpoint writes the page, the writer logs an image, but keeps the
//! page's LSN. Only the standbys' LSNs advance then, although all copies have the same rows.
//! `heap_mask` and `btree_mask` define the hints. Unlike them, this keeps `PD_ALL_VISIBLE`, because a
//! page that has lost that flag makes the visibility map wrong.

use super::{FLAGS, LOWER, Page, SPECIAL, UPPER, half_word};

/// `SizeOfPageHeaderData`. The line pointers follow.
const HEADER: usize = 24;
const PRUNE_XID: usize = 20;
/// `PD_HAS_FREE_LINES` and `PD_PAGE_FULL`.
const PAGE_HINTS: u16 = 0b11;

/// A line pointer has the offset of its item, two flags and the item's length.
const OFFSET_BITS: u32 = 15;
const LENGTH_SHIFT: u32 = 17;
const LP_NORMAL: u32 = 1;

/// Offsets in `HeapTupleHeaderData`.
const COMMAND_ID: usize = 8;
const INFOMASK: usize = 20;
const TUPLE_HEADER: usize = 23;
/// `HEAP_XMIN_COMMITTED` and `HEAP_XMIN_INVALID`, which together mean that the row is frozen.
const XMIN_HINTS: u16 = 0x0300;
/// `HEAP_XMAX_COMMITTED`, `HEAP_XMAX_INVALID` and `HEAP_COMBOCID`.
const OTHER_HINTS: u16 = 0x0C00 | 0x0020;

/// The size of `BTPageOpaqueData`, and offsets in it.
const BTREE_SPECIAL: usize = 16;
const BTREE_FLAGS: usize = 12;
const BTREE_CYCLE: usize = 14;
/// `MAX_BT_CYCLE_ID`. Other kinds of index have a higher number there.
const CYCLE_MAX: u16 = 0xFF7F;
const BTP_LEAF: u16 = 1;
const BTP_DELETED: u16 = 1 << 2;
/// `BTP_SPLIT_END` and `BTP_HAS_GARBAGE`.
const BTREE_HINTS: u16 = 1 << 5 | 1 << 6;

/// An intact page of a table or a B-tree without its LSN, its checksum, its free space and its hints.
/// `None` for any other page.
pub fn without_hints(page: &Page) -> Option<Box<Page>> {
    let [lower, upper, special] =
        [LOWER, UPPER, SPECIAL].map(|at| usize::from(half_word(page, at)));
    if !(HEADER <= lower && lower <= upper && upper <= special && special <= page.len()) {
        return None;
    }
    let mut masked = Box::new(*page);
    masked[..FLAGS].fill(0);
    clear(&mut masked, FLAGS, PAGE_HINTS);
    masked[PRUNE_XID..HEADER].fill(0);
    masked[lower..upper].fill(0);
    let (pointers, _) = page[HEADER..lower].as_chunks();
    let pointers = pointers.iter().map(|bytes| u32::from_ne_bytes(*bytes));
    match page.len() - special {
        0 => mask_rows(&mut masked, pointers)?,
        BTREE_SPECIAL if half_word(page, special + BTREE_CYCLE) <= CYCLE_MAX => {
            mask_btree(&mut masked, special, pointers);
        }
        _ => return None,
    }
    Some(masked)
}

fn mask_rows(page: &mut Page, pointers: impl Iterator<Item = u32>) -> Option<()> {
    for pointer in pointers.filter(|pointer| (pointer >> OFFSET_BITS) & 0b11 == LP_NORMAL) {
        let at = (pointer & ((1 << OFFSET_BITS) - 1)) as usize;
        let end = at + (pointer >> LENGTH_SHIFT) as usize;
        if end < at + TUPLE_HEADER {
            return None;
        }
        page.get_mut(end..end.next_multiple_of(8))?.fill(0);
        // Replay does not restore the command ID.
        page[at + COMMAND_ID..at + COMMAND_ID + 4].fill(0);
        let is_frozen = half_word(page, at + INFOMASK) & XMIN_HINTS == XMIN_HINTS;
        clear(page, at + INFOMASK, if is_frozen { OTHER_HINTS } else { OTHER_HINTS | XMIN_HINTS });
    }
    Some(())
}

/// A scan marks the entries of dead rows in their line pointers.
fn mask_btree(page: &mut Page, special: usize, pointers: impl Iterator<Item = u32>) {
    if half_word(page, special + BTREE_FLAGS) & (BTP_LEAF | BTP_DELETED) == BTP_LEAF {
        for (pointer, at) in pointers.zip((HEADER..).step_by(4)) {
            page[at..at + 4].copy_from_slice(&(pointer & !(0b11 << OFFSET_BITS)).to_ne_bytes());
        }
    }
    clear(page, special + BTREE_FLAGS, BTREE_HINTS);
    clear(page, special + BTREE_CYCLE, u16::MAX);
}

fn clear(page: &mut Page, at: usize, bits: u16) {
    let rest = half_word(page, at) & !bits;
    page[at..at + 2].copy_from_slice(&rest.to_ne_bytes());
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ROW: usize = 8000;

    /// A page with one item, and so many bytes of special space.
    fn page(special_bytes: u16) -> Page {
        let mut page = [0; 8192];
        for (at, value) in [(LOWER, 28), (UPPER, ROW as u16), (SPECIAL, 8192 - special_bytes)] {
            page[at..at + 2].copy_from_slice(&value.to_ne_bytes());
        }
        let pointer = ROW as u32 | LP_NORMAL << OFFSET_BITS | 30 << LENGTH_SHIFT;
        page[HEADER..HEADER + 4].copy_from_slice(&pointer.to_ne_bytes());
        page
    }

    fn with(mut page: Page, at: usize, bits: u16) -> Page {
        let value = half_word(&page, at) | bits;
        page[at..at + 2].copy_from_slice(&value.to_ne_bytes());
        page
    }

    #[test]
    fn only_hints_of_a_table_are_removed() {
        let is_hint = |at, bits| without_hints(&with(page(0), at, bits)) == without_hints(&page(0));
        for (at, bits) in [(4, 9), (8, 9), (PRUNE_XID, 9), (500, 9), (ROW + INFOMASK, 0x0900)] {
            assert!(is_hint(at, bits), "{at}");
        }
        // All-visible, xmin, xmax, frozen, and a value.
        for (at, bits) in
            [(FLAGS, 4), (ROW, 1), (ROW + 4, 1), (ROW + INFOMASK, 0x0300), (ROW + 26, 1)]
        {
            assert!(!is_hint(at, bits), "{at}");
        }
    }

    #[test]
    fn a_dead_entry_of_a_btree_is_a_hint_and_other_indexes_have_no_mask() {
        let leaf = with(page(16), 8176 + BTREE_FLAGS, BTP_LEAF);
        let mut dead = with(leaf, 8176 + BTREE_FLAGS, 1 << 6);
        let pointer = u32::from_ne_bytes(*leaf[HEADER..].first_chunk().unwrap()) | 3 << OFFSET_BITS;
        dead[HEADER..HEADER + 4].copy_from_slice(&pointer.to_ne_bytes());
        assert_eq!(without_hints(&dead), Some(without_hints(&leaf).unwrap()));
        assert_ne!(without_hints(&with(leaf, ROW + INFOMASK, 0x0100)), without_hints(&leaf));
        assert_eq!(without_hints(&with(leaf, 8190, 0xFF81)), None);
        assert_eq!(without_hints(&page(8)), None);
    }

    proptest! {
        #[test]
        fn any_line_pointer_is_survived(pointer: u32, special in prop::sample::select(&[0, 16])) {
            let mut page = page(special);
            page[HEADER..HEADER + 4].copy_from_slice(&pointer.to_ne_bytes());
            let masked = without_hints(&page);
            prop_assert!(masked.is_none_or(|it| it[SPECIAL..SPECIAL + 2] == page[SPECIAL..SPECIAL + 2] || pointer & 0x7FFF < 24));
        }
    }
}
