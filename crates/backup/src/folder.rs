//! Finds out who writes an archive's folder, and reads the folder along one cluster's history.
//!
//! Each writer creates `timelines/<timeline>.json` before its first WAL. Of two copies of a cluster
//! that begin the same timeline, only one succeeds.

use std::collections::BTreeSet;

use quorate_core::authority::Authority;
use quorate_core::backup::{
    ArchiveRecord, Former, Lineage, Listing, Owner, Survey, Wal, own_timeline,
};
use quorate_core::{Lsn, NodeId, TimelineId};
use serde::{Deserialize, Serialize};

use crate::listing::{folder_objects, json, listing_after, to_json};
use crate::{Error, FullFolders, Store, StoreError, archiver, head, lineage, settle};

/// The writer of a timeline.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The node.
    pub writer: NodeId,
    /// See [`Head::host`](quorate_core::backup::Head::host).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// A random name of the node's process.
    pub process: String,
}

/// Reads the facts that decide whether the writer `me` of this history may use the folder.
///
/// # Errors
/// [`StoreError`].
pub fn survey(
    store: &dyn Store,
    me: &Claim,
    own: &Lineage,
    segment_bytes: u64,
) -> Result<Survey, Error> {
    let names = store.names("wal")?;
    let timelines: BTreeSet<_> = names.iter().filter_map(|name| timeline_of(name)).collect();
    let has_history =
        || Ok::<_, Error>(own.timeline.0 > 1 && readable(lineage(store, own.timeline))?.is_some());
    let owner = match claim_of(store, own.timeline)? {
        Some(claim) if claim == *me => Owner::Me,
        Some(_) => Owner::Other,
        // Version 0.2.0 claims nothing.
        None if timelines.contains(&own.timeline) || has_history()? => Owner::Other,
        None => Owner::Nobody,
    };
    let mut former = None;
    for (timeline, _) in own.forks.iter().rev() {
        let Some(end) = end_of(store, &names, *timeline, segment_bytes)? else { continue };
        let forks = readable(lineage(store, *timeline))?.map(|theirs| theirs.forks);
        let host = claim_of(store, *timeline)?.and_then(|claim| claim.host);
        former = Some(Former { timeline: *timeline, forks, end, host });
        break;
    }
    Ok(Survey { owner, timelines, former, head: readable(head(store))?.flatten() })
}

/// Reserves a timeline for a writer. Returns `false` if another writer has done so.
///
/// # Errors
/// [`Error::Foreign`] when the archive is another cluster's, [`StoreError`].
pub fn claim_timeline(
    store: &dyn Store,
    record: &ArchiveRecord,
    timeline: TimelineId,
    me: &Claim,
) -> Result<bool, Error> {
    archiver::claim(store, record)?;
    match store.create(&claim_name(timeline), &to_json(me)) {
        Err(StoreError::Conflict { .. }) => Ok(false),
        created => Ok(created.map(|()| true)?),
    }
}

/// The newest timeline that has WAL in the folder, whoever wrote it.
///
/// # Errors
/// [`StoreError`].
pub fn newest_timeline(store: &dyn Store) -> Result<Option<TimelineId>, Error> {
    Ok(store.names("wal")?.iter().filter_map(|name| timeline_of(name)).max())
}

/// Lists the archive along the history of the cluster with this record. Backups of later timelines
/// belong to another copy of the cluster, and are left out.
///
/// # Errors
/// As for [`listing`](crate::listing()).
pub fn own_listing(store: &dyn Store, authority: &Authority) -> Result<Listing, Error> {
    periodic_listing(store, authority, &mut FullFolders::default())
}

/// As [`own_listing`], with a cost that does not grow with the WAL. It trusts earlier listings for
/// most folders, so no restore or removal may rely on it.
///
/// # Errors
/// As for [`own_listing`].
pub fn periodic_listing(
    store: &dyn Store,
    authority: &Authority,
    full: &mut FullFolders,
) -> Result<Listing, Error> {
    let mut listing = listing_after(store, full)?;
    let own = own_timeline(authority, &listing.wal).unwrap_or(TimelineId(1));
    if own != listing.lineage.timeline {
        listing.lineage = lineage(store, own)?;
    }
    listing.backups.retain(|backup| backup.timeline <= authority.timeline_max);
    settle(store, listing)
}

/// The timeline of a folder below `wal/`.
pub(crate) fn timeline_of(name: &str) -> Option<TimelineId> {
    u32::from_str_radix(name.strip_suffix('/')?.get(..8)?, 16).ok().map(TimelineId)
}

fn end_of(
    store: &dyn Store,
    names: &[String],
    timeline: TimelineId,
    size: u64,
) -> Result<Option<Lsn>, Error> {
    for folder in names.iter().rev().filter(|name| timeline_of(name) == Some(timeline)) {
        if let Some(end) = Wal::new(size, folder_objects(store, folder, size)?).newest(timeline) {
            return Ok(Some(end));
        }
    }
    Ok(None)
}

fn claim_name(timeline: TimelineId) -> String {
    format!("timelines/{:08X}.json", timeline.0)
}

fn claim_of(store: &dyn Store, timeline: TimelineId) -> Result<Option<Claim>, Error> {
    readable(json(store, &claim_name(timeline)))
}

/// `None` for a missing or damaged file, which must not stop archiving.
pub(crate) fn readable<T>(read: Result<T, Error>) -> Result<Option<T>, Error> {
    match read {
        Err(Error::Store(StoreError::NotFound { .. }) | Error::Damaged { .. }) => Ok(None),
        read => read.map(Some),
    }
}
