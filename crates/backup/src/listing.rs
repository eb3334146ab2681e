//! Lists an archive's contents.

use std::collections::BTreeSet;
use std::io::Read;

use quorate_core::TimelineId;
use quorate_core::backup::{ArchiveRecord, BackupRecord, Kept, Lineage, Listing, Object};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::archived::segment_of;
use crate::limits::TEXT_MAX;
use crate::{Error, Store, StoreError};

/// Reads an archive's record, the records of its backups, and the names of its WAL.
///
/// # Errors
/// [`StoreError::NotFound`] when this is no archive, [`Error::Damaged`] when no record can be read.
pub fn listing(store: &dyn Store) -> Result<Listing, Error> {
    let record: ArchiveRecord = json(store, "archive.json")?;
    let size = record.segment_bytes;
    // List backups before WAL: a backup's WAL is stored before its record.
    let (mut objects, mut backups, mut kept) = (Vec::new(), Vec::new(), Vec::new());
    let (mut unreadable, mut damaged) = (BTreeSet::new(), None);
    for object in parse(store.list("backup")?.into_iter().map(|found| found.name), size) {
        let name = object.name(size);
        let read = match &object {
            Object::Record(_) => json::<BackupRecord>(store, &name).map(|r| backups.push(r)),
            Object::Kept(id) => json::<Kept>(store, &name).map(|k| kept.push((*id, k))),
            _ => Ok(()),
        };
        match read {
            Ok(()) => {}
            // Removed since it was listed.
            Err(Error::Store(StoreError::NotFound { .. })) => continue,
            // One damaged file must not keep the other backups from being restored.
            Err(error @ Error::Damaged { .. }) => {
                unreadable.extend(object.backup());
                damaged = Some(error);
            }
            Err(error) => return Err(error),
        }
        objects.push(object);
    }
    if let Some(error) = damaged.filter(|_| backups.is_empty()) {
        return Err(error);
    }
    objects.extend(wal_objects(store, size)?);
    let newest = objects.iter().filter_map(segment_of).map(|segment| segment.timeline).max();
    let lineage = lineage(store, newest.unwrap_or(TimelineId(1)))?;
    let listing = Listing::new(record, objects, backups, kept.into_iter().collect(), lineage);
    Ok(Listing { unreadable, ..listing })
}

/// The history of a timeline, as the archive has it.
///
/// # Errors
/// [`StoreError::NotFound`] when the archive does not know the timeline.
pub fn lineage(store: &dyn Store, timeline: TimelineId) -> Result<Lineage, Error> {
    let text = match timeline {
        TimelineId(..=1) => String::new(),
        _ => history_text(store, timeline)?,
    };
    Lineage::parse(timeline, &text).map_err(|reason| {
        let place = store.place(&plain_name(&Object::History(timeline)));
        Error::Damaged { place, reason }
    })
}

/// PostgreSQL's file about a timeline.
pub(crate) fn history_text(store: &dyn Store, timeline: TimelineId) -> Result<String, Error> {
    text(store, &plain_name(&Object::History(timeline)))
}

/// The name of an object that is no segment: those depend on a segment's size.
pub(crate) fn plain_name(object: &Object) -> String {
    object.name(1 << 20)
}

/// The names of all WAL. New WAL arrives meanwhile, so folders are read from the newest to the
/// oldest: each then has all WAL before the names already seen.
fn wal_objects(store: &dyn Store, segment_bytes: u64) -> Result<Vec<Object>, Error> {
    let mut folders = store.names("wal")?;
    folders.retain(|name| name.ends_with('/'));
    let mut objects = Vec::new();
    for (age, folder) in folders.iter().rev().enumerate() {
        let mut found = folder_objects(store, folder, segment_bytes)?;
        if age == 0 {
            // Names within a folder come in any order. A second listing has everything before the
            // newest segment of the first.
            let newest = found.iter().filter_map(segment_of).max();
            found = folder_objects(store, folder, segment_bytes)?;
            found.retain(|object| segment_of(object) <= newest);
        }
        objects.append(&mut found);
    }
    Ok(objects)
}

/// The WAL in a folder below `wal/`, whose name ends with `/`.
pub(crate) fn folder_objects(
    store: &dyn Store,
    folder: &str,
    segment_bytes: u64,
) -> Result<Vec<Object>, StoreError> {
    let names = store.names(&format!("wal/{}", folder.trim_end_matches('/')))?;
    let names = names.into_iter().map(|name| format!("wal/{folder}{name}"));
    Ok(parse(names, segment_bytes).collect())
}

fn parse(names: impl Iterator<Item = String>, segment_bytes: u64) -> impl Iterator<Item = Object> {
    names.filter_map(move |name| Object::parse(&name, segment_bytes))
}

/// Reads a record.
pub(crate) fn json<T: DeserializeOwned>(store: &dyn Store, name: &str) -> Result<T, Error> {
    let text = text(store, name)?;
    serde_json::from_str(&text)
        .map_err(|e| Error::Damaged { place: store.place(name), reason: e.to_string() })
}

/// A record as an operator can read it, too: one line for each field.
pub(crate) fn to_json(record: &impl Serialize) -> Vec<u8> {
    let mut text = serde_json::to_vec_pretty(record).unwrap_or_default();
    text.push(b'\n');
    text
}

fn text(store: &dyn Store, name: &str) -> Result<String, Error> {
    let mut text = String::new();
    let read = store.read(name)?.take(TEXT_MAX).read_to_string(&mut text);
    read.map_err(|source| Error::reading(&store.place(name), source))?;
    Ok(text)
}
