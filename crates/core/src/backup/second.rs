//! A cluster's two archives: their names, the writer's report on each, and which one gets a backup.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ArchiveSpec, Archived, Coverage, FolderStatus};
use crate::limits::ARCHIVE_LATE;
use crate::status::WriterStatus;

/// No node can have this name.
const SECOND_SUBJECT: &str = "archive.second";

/// One of a cluster's archives.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum ArchiveId {
    /// That of `archive.to`.
    #[default]
    First,
    /// That of `archive.second.to`.
    Second,
}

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

impl ArchiveId {
    /// The first and the second.
    pub const BOTH: [Self; 2] = [Self::First, Self::Second];

    /// The archive that the option `--second` selects.
    pub fn of(is_second: bool) -> Self {
        if is_second { Self::Second } else { Self::First }
    }

    /// The other archive.
    #[must_use]
    pub fn other(self) -> Self {
        Self::of(self == Self::First)
    }

    /// The setting that names its place.
    pub fn setting(self) -> &'static str {
        match self {
            Self::First => "archive.to",
            Self::Second => "archive.second.to",
        }
    }

    /// Its name in a sentence.
    pub fn noun(self) -> &'static str {
        match self {
            Self::First => "archive",
            Self::Second => "second archive",
        }
    }

    /// Marks a sentence about "the archive" if it means the second one.
    pub fn label(self, sentence: impl Into<String>) -> String {
        match self {
            Self::First => sentence.into(),
            Self::Second => format!("second archive: {}", sentence.into()),
        }
    }

    /// The subject of a finding about it, given the subject that the first archive's would have.
    pub fn subject(self, first: &str) -> String {
        match (self, first) {
            (Self::First, _) => first.to_owned(),
            (Self::Second, "") => SECOND_SUBJECT.to_owned(),
            (Self::Second, _) => format!("{first}/{SECOND_SUBJECT}"),
        }
    }

    /// The archive that a finding with this subject is about.
    pub fn of_subject(subject: &str) -> Self {
        Self::of(subject.ends_with(SECOND_SUBJECT))
    }

    /// The refusal of a request for an archive that the cluster does not have.
    pub fn absent(self) -> String {
        let (noun, setting) = (self.noun(), self.setting());
        format!(
            "the cluster has no {noun}: set {setting} in the cluster document (`quorate config edit`)"
        )
    }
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
