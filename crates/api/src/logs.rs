//! The logs of a node, and its part of a bug report. Each answer is about one node, so its size does
//! not grow with the cluster.

use quorate_core::NodeId;
use quorate_core::state::WallMillis;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::Tag;
use crate::endpoint::endpoints;

/// The number of newest entries that a request without `since` and `after` gets.
pub const RECENT_ENTRIES: usize = 100;

endpoints! {
    Tag { name: "logs", about: "The nodes' logs, and bug reports." };
    /// Up to 512 kB of one log of one node. Changes nothing.
    ///
    /// Entries can hold statements and the values of rows.
    Logs: Post "/api/logs", LogQuery => LogPage, example {"source": "postgresql"};
    /// One node's part of a bug report, without secrets, statements or rows. Changes nothing.
    Report: Post "/api/report", ReportQuery => NodeReport, example {};
}

/// The program that writes a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LogSource {
    /// Quorate.
    Quorate,
    /// The node's PostgreSQL.
    Postgresql,
}

impl LogSource {
    /// Its name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Quorate => "quorate",
            Self::Postgresql => "postgresql",
        }
    }
}

/// The entries to read. Without `since` and `after`: the newest 100.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LogQuery {
    /// The node. Default: the one that answers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// The log.
    pub source: LogSource,
    /// Only entries from this time on, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<WallMillis>,
    /// The `end` of the previous answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<LogCursor>,
}

/// A place in a log, which stays valid when its file is rotated.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LogCursor {
    /// A hash of the file's first bytes.
    pub file: u32,
    /// Bytes of that file before the place.
    pub offset: u64,
    /// The time of the entry that continues here, if it was too long for one answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub within: Option<WallMillis>,
}

/// Consecutive entries of a log.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct LogPage {
    /// The entries, as they were written.
    pub entries: Vec<LogEntry>,
    /// The place after them.
    pub end: LogCursor,
    /// Whether later entries exist already.
    pub has_more: bool,
    /// Whether earlier entries are left out: they are not among the newest, or were rotated away.
    pub omits_earlier: bool,
    /// The node's wall clock.
    pub now: WallMillis,
}

/// A message with all its lines, such as an error with its `DETAIL` and `STATEMENT`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogEntry {
    /// Its time by the node's clock, in milliseconds since 1970.
    pub at: WallMillis,
    /// Its lines without their times. Control characters are not escaped.
    pub text: String,
}

/// The node to report on.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReportQuery {
    /// The node. Default: the one that answers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
}

/// What one node knows. It is for people, and the form of its parts can change with any release.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct NodeReport {
    /// The parts that could not be read.
    pub missing: Vec<String>,
    /// The host's kernel and architecture.
    pub host: String,
    /// Its `quorate.toml`.
    pub configuration: Value,
    /// The cluster as it sees it. A stopped node has only its last authority record.
    pub status: Value,
    /// The cluster document.
    pub document: Value,
    /// The cluster's events.
    pub events: Value,
    /// The outlines of both logs' last entries, in order of time.
    pub log: Vec<String>,
}
