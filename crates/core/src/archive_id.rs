//! Names a cluster's two archives.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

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
