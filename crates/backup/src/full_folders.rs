//! Remembers the folders of WAL that had all their segments, so that a periodic listing costs the
//! same however much WAL an archive has.

use std::collections::BTreeSet;

use quorate_core::backup::{Object, Segment};

use crate::limits::FOLDERS_RECHECKED;

/// WAL in one folder: the first 16 digits of a segment's name count in this unit.
const FOLDER_BYTES: u64 = 1 << 32;

/// What earlier listings of one archive have found. An empty one makes a listing read everything.
#[derive(Debug, Clone, Default)]
pub struct FullFolders {
    names: BTreeSet<String>,
    /// The folder that was read again last.
    rechecked: String,
}

impl FullFolders {
    /// Forgets the folders that are gone, and a few others in turn: somebody may have deleted a
    /// segment there.
    pub(crate) fn begin_round(&mut self, existing: &[String]) {
        self.names.retain(|name| existing.binary_search(name).is_ok());
        let (before, after): (Vec<_>, Vec<_>) =
            self.names.iter().cloned().partition(|name| *name <= self.rechecked);
        for name in after.into_iter().chain(before).take(FOLDERS_RECHECKED) {
            self.names.remove(&name);
            self.rechecked = name;
        }
    }

    /// The segments of a folder, if it is known to have all.
    pub(crate) fn segments(
        &self,
        folder: &str,
        segment_bytes: u64,
    ) -> Option<impl Iterator<Item = Object> + use<>> {
        let digits = self.names.get(folder)?.trim_end_matches('/');
        let Segment { timeline, number } =
            Segment::parse(&format!("{digits}00000000"), segment_bytes)?;
        let numbers = number..number + FOLDER_BYTES / segment_bytes;
        Some(numbers.map(move |number| Object::Whole(Segment { timeline, number })))
    }

    /// Notes what a folder has.
    pub(crate) fn note(&mut self, folder: &str, found: &[Object], segment_bytes: u64) {
        let wholes = found.iter().filter(|object| matches!(object, Object::Whole(_)));
        if wholes.count() as u64 == FOLDER_BYTES / segment_bytes {
            self.names.insert(folder.to_owned());
        }
    }
}
