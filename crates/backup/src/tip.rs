//! Keeps segments that are on their way from looking like a gap.
//!
//! A store has no way to show several objects in order. So a writer announces parallel uploads by
//! the object `sending/<timeline>`, and whoever fills the last hole removes it. Without an
//! announcement, every hole is a gap.

use std::collections::BTreeSet;

use quorate_core::TimelineId;
use quorate_core::backup::{Listing, Object, maybe_in_flight, settled};

use crate::listing::folder_objects;
use crate::{Error, Store, StoreError};

const SENDING: &str = "sending";

/// Ends a listing's WAL before the first segment that is still on its way, or that a lost writer
/// did not get to store. Costs no request unless the tip has a hole.
///
/// # Errors
/// [`StoreError`].
pub fn settle(store: &dyn Store, listing: Listing) -> Result<Listing, Error> {
    let missing = maybe_in_flight(&listing);
    let Some(first) = missing.first().copied() else { return Ok(listing) };
    if !store.names(SENDING)?.is_empty() {
        return Ok(Listing { wal: settled(&listing, &[], Some(first)), ..listing });
    }
    // The uploads may have ended since the listing. Then their segments are there now.
    let size = listing.record.segment_bytes;
    let folders: BTreeSet<_> =
        missing.iter().map(|s| format!("{}/", &s.file_name(size)[..16])).collect();
    let mut arrived = Vec::new();
    for folder in folders {
        let found = folder_objects(store, &folder, size)?;
        arrived.extend(missing.iter().filter(|segment| found.contains(&Object::Whole(**segment))));
    }
    Ok(Listing { wal: settled(&listing, &arrived, None), ..listing })
}

/// The name of the announcement of a timeline's writer.
pub(crate) fn announcement(timeline: TimelineId) -> String {
    format!("{SENDING}/{:08X}", timeline.0)
}

/// The announcements that this timeline's writer inherits. Later ones are another cluster's.
pub(crate) fn announced(
    store: &dyn Store,
    own: TimelineId,
) -> Result<BTreeSet<TimelineId>, StoreError> {
    let timeline = |name: String| u32::from_str_radix(&name, 16).ok().map(TimelineId);
    Ok(store.names(SENDING)?.into_iter().filter_map(timeline).filter(|t| *t <= own).collect())
}
