//! The cluster document in the archive, from which `init --from-archive` takes the settings.
//!
//! Each version is one object, `document/<version>.json.zst`. It is encrypted like WAL, because it
//! has the names of roles and databases, access rules and queries.

use std::io::Read;

use quorate_core::state::DocumentVersion;

use crate::codec::{Packer, Unpacker};
use crate::limits::TEXT_MAX;
use crate::listing::to_json;
use crate::{Error, Store};

const FOLDER: &str = "document";
const SUFFIX: &str = ".json.zst";

/// Stores a version of the cluster document unless the archive has it, and removes older ones but
/// for the last `kept`.
///
/// # Errors
/// [`Error::Store`].
pub fn store_document(
    store: &dyn Store,
    version: &DocumentVersion,
    kept: usize,
) -> Result<(), Error> {
    let (file, mut stored) = (format!("{:020}{SUFFIX}", version.version), files(store)?);
    if !stored.contains(&file) {
        let mut packer = Packer::new(store, &format!("{FOLDER}/{file}"))?;
        packer.write(&to_json(version))?;
        packer.finish()?;
    }
    stored.retain(|older| *older < file);
    for older in stored.iter().rev().skip(kept) {
        store.remove(&format!("{FOLDER}/{older}"))?;
    }
    Ok(())
}

/// Reads the stored versions of the cluster document, newest first.
///
/// # Errors
/// [`Error::Store`], and for single versions also [`Error::Damaged`].
pub fn documents(
    store: &dyn Store,
) -> Result<impl Iterator<Item = Result<DocumentVersion, Error>>, Error> {
    Ok(files(store)?.into_iter().rev().map(|file| {
        let content = Unpacker::new(store, &format!("{FOLDER}/{file}"))?;
        let (place, mut text) = (content.place.clone(), Vec::new());
        content.take(TEXT_MAX).read_to_end(&mut text).map_err(|e| Error::reading(&place, e))?;
        serde_json::from_slice(&text).map_err(|e| Error::Damaged {
            place,
            reason: format!("{e}. A newer version of Quorate may have written it"),
        })
    }))
}

/// The objects' names, oldest first.
fn files(store: &dyn Store) -> Result<Vec<String>, Error> {
    let mut names = store.names(FOLDER)?;
    names.retain(|name| name.ends_with(SUFFIX));
    Ok(names)
}
