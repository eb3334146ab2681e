//! A cluster's two archives: the writer's report on each, and which one gets a backup.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ArchiveId, ArchiveSpec, Archived, Coverage, FolderStatus};
use crate::limits::ARCHIVE_LATE;
use crate::status::WriterStatus;

/// The writer's report on one archive.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct ArchiveReport {
    /// How far the writer's WAL is in the archive; `None` while nothing is archived.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archived: Option<Archived>,
    /// The restorable time range; `None` until the writer has read the archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub coverage: Option<Coverage>,
    /// Whether the archive's folder is this cluster's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub folder: Option<FolderStatus>,
}

impl WriterStatus {
    /// The report on one archive.
    pub fn archive(&self, id: ArchiveId) -> ArchiveReport {
        match id {
            ArchiveId::First => ArchiveReport {
                archived: self.archived.clone(),
                coverage: self.coverage,
                folder: self.folder.clone(),
            },
            ArchiveId::Second => self.second.as_deref().cloned().unwrap_or_default(),
        }
    }
}

impl ArchiveReport {
    /// Whether the archive takes WAL in time, and can be read.
    pub fn works(&self, spec: &ArchiveSpec) -> bool {
        let late = ARCHIVE_LATE + Duration::from_millis(spec.every_ms);
        self.archived.as_ref().is_some_and(|it| {
            let is_late = Duration::from_millis(it.since_ms) > late;
            it.end.0 > 0 && it.error.is_none() && it.read_error.is_none() && !is_late
        })
    }
}

/// The archive into which a backup is taken: the first, unless only the second works. The other one
/// gets a copy afterwards.
pub fn archive_for_backup(spec: &ArchiveSpec, writer: Option<&WriterStatus>) -> ArchiveId {
    let works = |id| spec.place(id).and(writer).is_some_and(|it| it.archive(id).works(spec));
    ArchiveId::of(!works(ArchiveId::First) && works(ArchiveId::Second))
}
