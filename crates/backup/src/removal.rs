//! Removes objects, from a bucket several at once.

use quorate_core::backup::{Object, Removal};

use crate::feeder::at_once;
use crate::limits::FAILED_REMOVALS_MAX;
use crate::{Store, StoreError};

/// Carries out what retention has decided. Goes on after a file that cannot be removed, which would
/// otherwise keep all later ones for ever.
///
/// # Errors
/// The first failure.
pub fn remove_expired(
    store: &dyn Store,
    removals: &[Removal],
    segment_bytes: u64,
) -> Result<(), StoreError> {
    let mut errors = Vec::new();
    for Removal { objects, .. } in removals {
        let (record, files) =
            objects.split_at(usize::from(matches!(objects[..], [Object::Record(_), ..])));
        let before = errors.len();
        remove_each(store, record, segment_bytes, &mut errors);
        // A backup that is still listed keeps its files.
        if errors.len() == before {
            remove_each(store, files, segment_bytes, &mut errors);
        }
    }
    errors.into_iter().next().map_or(Ok(()), Err)
}

/// Removes objects in batches, until there are too many errors.
pub(crate) fn remove_each(
    store: &dyn Store,
    objects: &[Object],
    segment_bytes: u64,
    errors: &mut Vec<StoreError>,
) {
    for batch in objects.chunks(store.reads_at_once()) {
        if errors.len() >= FAILED_REMOVALS_MAX {
            return;
        }
        let results = at_once(batch, |object| store.remove(&object.name(segment_bytes)));
        errors.extend(results.into_iter().filter_map(Result::err));
    }
}
