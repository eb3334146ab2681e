//! Reads the folders that may continue a folder's database. [`Outline`] decides among them.

use std::collections::BTreeSet;

use quorate_core::backup::{ArchiveRecord, Outline};
use quorate_core::state::{cluster_of, is_of_upgrade};

use crate::folder::readable;
use crate::listing::json;
use crate::store::open_folder;
use crate::{Access, Error, StoreError, head, newest_timeline, open, superseded};

/// Reads a folder's outline, which needs no secret key.
///
/// # Errors
/// [`StoreError::NotFound`] if the folder is no archive, [`Error::Damaged`], [`StoreError`].
pub fn outline(to: &str, folder: &str, access: &Access) -> Result<Outline, Error> {
    let store = open(to, folder, access)?;
    let record: ArchiveRecord = json(&*store, "archive.json")?;
    let backups = store.names("backup")?;
    Ok(Outline {
        folder: folder.to_owned(),
        given_name: record.cluster,
        timeline: newest_timeline(&*store)?.unwrap_or_default(),
        written: readable(head(&*store))?.flatten().map(|head| head.at),
        first_backup: backups.iter().filter_map(|id| id.trim_end_matches('/').parse().ok()).min(),
        claim: superseded(&*store)?,
    })
}

/// The other folders in `to` of a folder's cluster, and of the clusters that have led after it.
/// Other clusters' folders are not read.
///
/// # Errors
/// As for [`outline`].
pub fn related(to: &str, first: &Outline, access: &Access) -> Result<Vec<Outline>, Error> {
    let names = open_folder(to, "", access)?.names("")?;
    let mut unread: BTreeSet<_> = names.iter().filter_map(|name| name.strip_suffix('/')).collect();
    unread.remove(first.folder.as_str());
    let mut found: Vec<Outline> = Vec::new();
    loop {
        let claims = found.iter().chain([first]).filter_map(|it| it.claim.as_ref());
        let clusters: Vec<_> = claims.map(|it| &*it.cluster).chain([first.cluster()]).collect();
        let next = unread.iter().copied().find(|name| clusters.contains(&cluster_of(name)));
        let Some(next) = next else { return Ok(found) };
        unread.remove(next);
        match outline(to, next, access) {
            // A follower's folder is no archive until that cluster leads.
            Err(Error::Store(StoreError::NotFound { .. })) => {}
            read => found.push(read?),
        }
    }
}

/// The folders that a folder's cluster has begun since by switches of its major version, oldest first.
///
/// # Errors
/// As for [`outline`].
pub fn upgrades(to: &str, folder: &str, access: &Access) -> Result<Vec<Outline>, Error> {
    let is_candidate = |name: &str| name != folder && is_of_upgrade(name);
    let names = open_folder(to, "", access)?.names("")?;
    if !names.iter().filter_map(|name| name.strip_suffix('/')).any(is_candidate) {
        return Ok(Vec::new());
    }
    let first = outline(to, folder, access)?;
    Ok(first.upgrades(&related(to, &first, access)?).cloned().collect())
}
