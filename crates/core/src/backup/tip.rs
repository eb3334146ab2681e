//! The tip of the archived WAL, where a writer sends several segments at once.
//!
//! ```text
//!   … A1 A2 ·· A4 ·· A6      A3 and A5 are on their way: the WAL ends with A2, and has no gap
//! ```
//!
//! A writer sends a segment only when the one [`SEGMENTS_AT_ONCE`] before it is stored. It stores
//! a piece, and a backup gets its record, only when all earlier WAL is stored. Any other hole is a gap.

use std::collections::BTreeMap;

use super::{Listing, Object, Segment, Wal};
use crate::limits::SEGMENTS_AT_ONCE;

/// The segments near the end of a timeline that are missing and may be on their way, oldest first.
/// `newest` is the timeline's last segment that counts.
pub fn missing_at_tip(wal: &Wal, newest: Segment) -> Vec<Segment> {
    let at = |number| Segment { number, ..newest };
    let is_whole = |number| matches!(wal.parts_of(at(number))[..], [Object::Whole(_)]);
    let is_begun = |number: u64| {
        !wal.parts_of(at(number)).is_empty() || number.checked_sub(1).is_some_and(is_whole)
    };
    let window = (newest.number + 1).saturating_sub(SEGMENTS_AT_ONCE)..newest.number;
    let missing = window.filter(|number| !is_whole(*number));
    missing.skip_while(|number| !is_begun(*number)).map(at).collect()
}

/// The holes of a listing that may be uploads in flight. They are gaps unless a writer is sending.
pub fn maybe_in_flight(listing: &Listing) -> Vec<Segment> {
    let (timeline, size) = (listing.lineage.timeline, listing.record.segment_bytes);
    let Some(end) = listing.wal.newest(timeline) else { return Vec::new() };
    let newest = Segment { timeline, number: end.0.saturating_sub(1) / size };
    let mut missing = missing_at_tip(&listing.wal, newest);
    if missing.is_empty() {
        return missing;
    }
    let objects: BTreeMap<Segment, Vec<Object>> = listing.wal.objects().into_iter().collect();
    let has_pieces =
        |objects: &Vec<Object>| objects.iter().any(|o| matches!(o, Object::Piece { .. }));
    missing.retain(|hole| {
        let mut later = objects.range(Segment { number: hole.number + 1, ..newest }..=newest);
        let hole_end = (hole.number + 1) * size;
        !later.any(|(_, objects)| has_pieces(objects))
            && !listing.backups.iter().any(|b| b.timeline == timeline && b.to.0 >= hole_end)
    });
    missing
}

/// The listing's WAL with the `arrived` segments, and without those after `cut` on its timeline.
pub fn settled(listing: &Listing, arrived: &[Segment], cut: Option<Segment>) -> Wal {
    let is_cut = |s: &Segment| cut.is_some_and(|cut| s.timeline == cut.timeline && *s > cut);
    let kept = listing.wal.objects().into_iter().filter(|(segment, _)| !is_cut(segment));
    let arrived = arrived.iter().copied().map(Object::Whole);
    Wal::new(listing.record.segment_bytes, kept.flat_map(|(_, objects)| objects).chain(arrived))
}
