//! The last sign of life of an archive's cluster.

use quorate_core::backup::{Head, Object};

use crate::listing::{json, plain_name};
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
