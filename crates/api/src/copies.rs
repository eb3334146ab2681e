//! Copies of tables between this cluster and another PostgreSQL.

use quorate_core::Secret;
use quorate_core::combinations::Checked;
use quorate_core::copies::{ChosenTable, Task};
use quorate_core::human_readable::bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Tag;
use crate::endpoint::endpoints;

endpoints! {
    Tag { name: "copies", about: "Copies of tables, to and from another PostgreSQL." };
    /// The copies, with their lag and their work.
    Copies: Get "/api/copies", () => Vec<CopyReport>;
    /// Check a copy, and start it unless there are obstacles.
    StartCopy: Post "/api/copies/start", StartCopyRequest => Checked,
        example {"name": "eu", "database": "shop", "tables": [{"name": "orders"}],
            "other": "host=db.eu.example dbname=eu user=mover", "check": true};
    /// Give a copy a task. The writer works on it until the copy's `task` is null again.
    AssignCopyTask: Post "/api/copies/task", CopyTaskRequest => Revision,
        example {"name": "eu", "round": 0, "task": {"kind": "verify", "repair": false}};
    /// The result of a copy's last comparison.
    ///
    /// A POST, because the keys of rows need the admin token.
    CopyComparison: Post "/api/copies/comparison", CopyComparisonRequest => Vec<ComparedTable>,
        example {"name": "eu", "revision": 12};
}

/// A new copy.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StartCopyRequest {
    /// Its name in later requests.
    pub name: String,
    /// The database in this cluster.
    pub database: String,
    /// The tables that go to the other server. None: the other server's whole database comes here.
    #[serde(default)]
    pub tables: Vec<ChosenTable>,
    /// The other server's connection string.
    pub other: Secret,
    /// The gateways as the other server reaches them. None: as the nodes advertise them.
    #[serde(default)]
    pub gateways: Vec<String>,
    /// Only check.
    #[serde(default)]
    pub check: bool,
}

/// A task for a copy.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CopyTaskRequest {
    /// The copy.
    pub name: String,
    /// Its present `round`, so that a repeated request does not switch back.
    pub round: u32,
    /// The task.
    pub task: Task,
}

/// The state of a record that has taken a request.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, JsonSchema)]
pub struct Revision {
    /// Reports with a smaller revision are from before the request.
    pub revision: u64,
}

/// One comparison.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CopyComparisonRequest {
    /// The copy.
    pub name: String,
    /// The revision of the task.
    pub revision: u64,
}

/// One table of a comparison.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ComparedTable {
    /// The table.
    pub name: String,
    /// Its rows on the side that takes writes.
    pub rows: u64,
    /// At least this many rows differ, after any repair.
    pub differing: u64,
    /// The rows that were repaired.
    pub repaired: u64,
    /// The first keys that differed, such as `(id)=(7)`.
    pub keys: Vec<String>,
}

/// What the writer's node is doing for a copy or an upgrade.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "StreamProgress")]
pub struct ProgressReport {
    /// The step that is running. Null: the node only watches the stream.
    pub step: Option<String>,
    /// Why the work or the stream fails. The node tries again.
    pub problem: Option<String>,
    /// Bytes of WAL that the following side has not confirmed.
    pub lag_bytes: Option<u64>,
    /// For how long nobody could write in the last switch.
    pub pause_ms: Option<u64>,
}

/// The state of a copy.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct CopyReport {
    /// Its name.
    pub name: String,
    /// The database in this cluster.
    pub database: String,
    /// The chosen tables. None: the whole database.
    pub tables: Vec<String>,
    /// The other server and its database.
    pub other: String,
    /// The name of its publication, and of the schema and triggers that reject writes.
    pub objects: String,
    /// Grows with each change of the copy's record.
    pub revision: u64,
    /// The number of switches so far.
    pub round: u32,
    /// Whether this cluster takes the writes.
    pub writes_here: bool,
    /// Whether the other side still follows.
    pub has_stream: bool,
    /// The work that has not ended.
    pub task: Option<Task>,
    /// Why the last task was given up.
    pub refusal: Option<String>,
    /// The writer's work.
    pub progress: ProgressReport,
}

impl ProgressReport {
    /// The state in a few words.
    pub fn words(&self) -> String {
        match (&self.problem, &self.step, self.lag_bytes) {
            (Some(problem), ..) => format!("STUCK: {problem}"),
            (None, Some(step), _) => step.clone(),
            (None, None, Some(lag)) => format!("{} behind", bytes(lag)),
            (None, None, None) => "no stream".to_owned(),
        }
    }
}

impl CopyReport {
    /// The side that takes writes, and the other one.
    pub fn sides(&self) -> (String, String) {
        let (here, other) =
            (format!("database {} of this cluster", self.database), self.other.clone());
        if self.writes_here { (here, other) } else { (other, here) }
    }
}
