//! The JSON files of an archive. Readers accept unknown fields, and reject a newer format.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};

use super::{BackupId, time};
use crate::state::WallMillis;
use crate::{Lsn, NodeId, Term, TimelineId};

/// The format of an archive, and of most backups.
pub const ARCHIVE_FORMAT: u32 = 1;

/// `archive.json`: whose WAL this is. Written once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveRecord {
    /// The format of all that lies in the folder.
    #[serde(deserialize_with = "known_format::<_, ARCHIVE_FORMAT>")]
    pub format: u32,
    /// The cluster's id.
    pub cluster: String,
    /// PostgreSQL's identity of the database.
    pub system_id: u64,
    /// Bytes of a segment of WAL.
    #[serde(deserialize_with = "segment_bytes")]
    pub segment_bytes: u64,
}

/// `head.json`: the last sign of life of the cluster that archives here. It tells an idle cluster
/// from a lost one, which both add no WAL.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// The writer's term.
    pub term: Term,
    /// The writer.
    pub writer: NodeId,
    /// The writer's timeline.
    pub timeline: TimelineId,
    /// The end of the archived WAL.
    pub end: Lsn,
    /// When the writer stored this file, by its clock.
    #[serde(with = "time")]
    pub at: WallMillis,
    /// Every commit that was acknowledged before this time lies before `end`.
    #[serde(with = "time")]
    pub complete_until: WallMillis,
    /// The writer's boot and node directory, which no copy of the node shares.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// Whether the writer stored this file while it stopped in an orderly way.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopped: bool,
}

/// How much a backup holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "BackupKind")]
pub enum Kind {
    /// All files.
    Full,
    /// The changes since the parent backup.
    Incremental,
}

/// `backup.json`: a backup that can be restored. Written when all its files are in the archive, and the WAL
/// up to `to`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupRecord {
    /// The format of the backup.
    #[serde(deserialize_with = "known_format::<_, { BackupRecord::TABLESPACE_MAP_FORMAT }>")]
    pub format: u32,
    /// The backup's name.
    pub id: BackupId,
    /// Full or incremental.
    pub kind: Kind,
    /// The backup that an incremental one needs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<BackupId>,
    /// The node whose server was copied.
    pub node: NodeId,
    /// The version of that server, such as `17.6`.
    pub postgresql: String,
    /// The timeline that `to` is on.
    pub timeline: TimelineId,
    /// Recovery begins to read WAL here.
    pub from: Lsn,
    /// Recovery must reach this position: the files are consistent from there on.
    pub to: Lsn,
    /// When the backup began.
    #[serde(with = "time")]
    #[schemars(with = "String", extend("format" = "date-time"))]
    pub began: WallMillis,
    /// When the whole backup was in the archive.
    #[serde(with = "time")]
    #[schemars(with = "String", extend("format" = "date-time"))]
    pub ended: WallMillis,
    /// Bytes of the backup's files before compression.
    pub bytes: u64,
    /// Bytes of the backup's files in the archive.
    pub stored: u64,
    /// Tablespaces by their OID, and the directories where they were.
    #[serde(default)]
    pub tablespaces: BTreeMap<String, String>,
    /// The backup's files by their names in the archive, with their sizes there.
    pub files: BTreeMap<String, u64>,
    /// Whether the server's data pages have checksums.
    pub checksums: bool,
    /// The public keys that the backup's files are encrypted to. Version 0.2.0 records none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encrypted_to: Option<Vec<String>>,
}

impl BackupRecord {
    /// The format of a backup with the file `tablespace_map`. Version 0.2.0 must reject it: its
    /// restored server would link the original directories, and write into a running node's files.
    pub const TABLESPACE_MAP_FORMAT: u32 = 2;

    /// The major version of the server that was copied.
    pub fn major(&self) -> Option<u32> {
        self.postgresql.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
    }
}

/// `kept.json`: an operator's wish to keep a backup for longer than others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BackupKept")]
pub struct Kept {
    /// The operator's reason.
    pub because: String,
    /// Since when.
    #[serde(with = "time")]
    #[schemars(with = "String", extend("format" = "date-time"))]
    pub since: WallMillis,
    /// Until when; `None`: until the operator lets it go.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "time::optional")]
    #[schemars(with = "Option<String>", extend("format" = "date-time"))]
    pub until: Option<WallMillis>,
}

/// A named moment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RestorePoint {
    /// Its name, which older points may have too.
    pub name: String,
    /// The timeline that it is on.
    pub timeline: TimelineId,
    /// The end of its record in the WAL.
    pub position: Lsn,
    /// When it was made.
    pub at: WallMillis,
}

/// A history, for people.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ArchiveHistory")]
pub struct History {
    /// Its last timeline, for `--timeline`.
    pub timeline: TimelineId,
    /// Where it leaves the history that restores follow; `None` for that history itself.
    pub fork: Option<Lsn>,
    /// The end of its WAL.
    pub end: Lsn,
    /// When its last WAL was stored, by the store's clock.
    pub archived: Option<WallMillis>,
}

fn known_format<'de, D: Deserializer<'de>, const NEWEST: u32>(d: D) -> Result<u32, D::Error> {
    let format = u32::deserialize(d)?;
    if format <= NEWEST {
        return Ok(format);
    }
    Err(serde::de::Error::custom(format!(
        "the file has format {format}, but this version of Quorate reads formats up to \
         {NEWEST}: upgrade Quorate"
    )))
}

fn segment_bytes<'de, D: Deserializer<'de>>(d: D) -> Result<u64, D::Error> {
    let bytes = u64::deserialize(d)?;
    if bytes.is_power_of_two() && (1 << 20..=1 << 30).contains(&bytes) {
        return Ok(bytes);
    }
    Err(serde::de::Error::custom(format!(
        "WAL segments never have {bytes} bytes: the file is damaged"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORD: &str = r#"{"format":1,"id":"20261221T023000Z","kind":"incremental",
        "parent":"20261220T023000Z","node":"n3","postgresql":"17.6","timeline":2,
        "from":"1/A3000028","to":"1/A4288438","began":"2026-12-21T02:30:00.000Z",
        "ended":"2026-12-21T02:30:12.000Z","bytes":2046820352,"stored":31457280,
        "tablespaces":{"16401":"/srv/fast"},"files":{"base.tar.zst":31457280},"checksums":true}"#;

    #[test]
    fn a_record_is_read_with_what_later_programs_add_to_it() {
        let record: BackupRecord = serde_json::from_str(RECORD).unwrap();
        assert_eq!((record.kind, record.to), (Kind::Incremental, Lsn(0x1_A428_8438)));
        let written = serde_json::to_value(&record).unwrap();
        assert_eq!(written, serde_json::from_str::<serde_json::Value>(RECORD).unwrap());
        let more = RECORD.replacen('{', r#"{"encrypted":false,"#, 1);
        assert_eq!(serde_json::from_str::<BackupRecord>(&more).unwrap(), record);
    }

    #[test]
    fn a_newer_format_is_refused_with_a_sentence() {
        let archive = r#"{"format":2,"cluster":"c1","system_id":7,"segment_bytes":4194304}"#;
        assert!(serde_json::from_str::<ArchiveRecord>(archive).is_err());
        let newer = RECORD.replacen(r#""format":1"#, r#""format":3"#, 1);
        let refused = serde_json::from_str::<BackupRecord>(&newer).unwrap_err().to_string();
        let expected = "the file has format 3, but this version of Quorate reads formats up to 2: \
            upgrade Quorate";
        assert!(refused.starts_with(expected), "{refused}");
    }

    #[test]
    fn an_archive_has_segments_of_a_size_that_postgresql_knows() {
        let read = |bytes: u64| {
            let text = format!(
                r#"{{"format":1,"cluster":"01e708636741a49d","system_id":7,"segment_bytes":{bytes}}}"#
            );
            serde_json::from_str::<ArchiveRecord>(&text).map(|record| record.segment_bytes)
        };
        assert_eq!(read(4 << 20).unwrap(), 4 << 20);
        for wrong in [0, 1 << 19, 3 << 20, 1 << 31] {
            assert!(read(wrong).unwrap_err().to_string().contains("damaged"), "{wrong}");
        }
    }

    #[test]
    fn a_kept_backup_may_have_no_end() {
        let text = r#"{"because":"before the merger","since":"2026-12-07T08:00:00.000Z"}"#;
        let mut kept: Kept = serde_json::from_str(text).unwrap();
        assert_eq!((kept.until, serde_json::to_string(&kept).unwrap().as_str()), (None, text));
        kept.until = time::parse("2028-01-01");
        let written = serde_json::to_string(&kept).unwrap();
        assert!(written.contains(r#""until":"2028-01-01T00:00:00.000Z""#), "{written}");
        assert_eq!(serde_json::from_str::<Kept>(&written).unwrap(), kept);
    }
}
