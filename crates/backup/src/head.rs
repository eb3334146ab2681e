//! The last sign of life of an archive's cluster.

use quorate_core::backup::{Head, Object};

use crate::listing::{json, plain_name, to_json};
use crate::{Error, Store, StoreError};

/// Reads `head.json`. An archive that only version 0.2.0 wrote has none.
///
/// # Errors
/// [`Error::Damaged`], [`StoreError`].
pub fn head(store: &dyn Store) -> Result<Option<Head>, Error> {
    match json(store, &plain_name(&Object::Head)) {
        Err(Error::Store(StoreError::NotFound { .. })) => Ok(None),
        read => read.map(Some),
    }
}

/// Replaces `head.json`. A writer that is still catching up passes a `complete_until` of 0: the
/// former head's then stays. Without a former head it promises nothing, and still shows life.
///
/// # Errors
/// [`StoreError`].
pub fn write_head(store: &dyn Store, mut new: Head) -> Result<(), Error> {
    if new.complete_until == 0 {
        match head(store) {
            Ok(Some(former)) => new.complete_until = former.complete_until,
            Ok(None) | Err(Error::Damaged { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(store.replace(&plain_name(&Object::Head), &to_json(&new))?)
}
