//! The name of a backup. Both an archive and the cluster's state contain it.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use jiff::civil::DateTime;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::calendar;

/// The last second that a name has room for: the end of the year 9999.
pub(crate) const SECONDS_MAX: u64 = 253_402_300_799;

/// The format of a [`BackupId`].
const ID_FORMAT: &str = "%Y%m%dT%H%M%SZ";

/// A backup, by the time when it began: `20261221T023000Z`. Ordered by time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BackupId(u64);

/// Why a string is no name of a backup.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a backup: use a name that `quorate backup list` shows, such as 20261221T023000Z"
)]
pub struct BadBackupId(pub String);

impl BackupId {
    /// The name of a backup that begins at this time, in seconds since 1970.
    pub fn at(unix_seconds: u64) -> Self {
        Self(unix_seconds.min(SECONDS_MAX))
    }

    /// When the backup began, in seconds since 1970.
    pub fn unix_seconds(&self) -> u64 {
        self.0
    }
}

impl FromStr for BackupId {
    type Err = BadBackupId;

    fn from_str(text: &str) -> Result<Self, BadBackupId> {
        let at = DateTime::strptime(ID_FORMAT, text).ok().and_then(calendar::millis);
        // The parser also takes other spellings, such as missing zeros and leap seconds.
        let id = at.map(|at| Self(at / 1000)).filter(|id| id.to_string() == text);
        id.ok_or_else(|| BadBackupId(text.to_owned()))
    }
}

impl fmt::Display for BackupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&calendar::format(self.0 * 1000, ID_FORMAT))
    }
}

impl fmt::Debug for BackupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl JsonSchema for BackupId {
    fn schema_name() -> Cow<'static, str> {
        "BackupId".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "description": "A backup, by the time when it began, in UTC.",
            "type": "string",
            "pattern": "^[0-9]{8}T[0-9]{6}Z$",
            "examples": ["20261221T023000Z"],
        })
    }
}

impl Serialize for BackupId {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for BackupId {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        let text = String::deserialize(d)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}
