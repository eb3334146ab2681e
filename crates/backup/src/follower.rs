//! What a cluster that follows does in the leader's folder.

use quorate_core::backup::Listing;
use quorate_core::state::Claim;

use crate::listing::{json, listing_after, to_json};
use crate::{Error, FullFolders, Store, StoreError, settle};

const SUPERSEDED: &str = "superseded.json";

/// Lists the newest history, with a cost that does not grow with the WAL.
///
/// # Errors
/// As for [`listing`](crate::listing()).
pub fn newest_listing(store: &dyn Store, full: &mut FullFolders) -> Result<Listing, Error> {
    settle(store, listing_after(store, full)?)
}

/// Leaves the folder's cluster a note that another one leads.
///
/// # Errors
/// [`StoreError`], also if the folder is no archive, as below a missing mount.
pub fn supersede(store: &dyn Store, claim: &Claim) -> Result<(), Error> {
    store.read("archive.json")?;
    Ok(store.replace(SUPERSEDED, &to_json(claim))?)
}

/// Reads that note.
///
/// # Errors
/// [`Error::Damaged`], [`StoreError`].
pub fn superseded(store: &dyn Store) -> Result<Option<Claim>, Error> {
    match json(store, SUPERSEDED) {
        Err(Error::Store(StoreError::NotFound { .. })) => Ok(None),
        read => read.map(Some),
    }
}
