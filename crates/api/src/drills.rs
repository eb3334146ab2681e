//! Drills: rehearsed failures on a running cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_core::drill::{Drill, Record, Running};
use quorate_core::scrub::Tally;
use quorate_core::state::Event;
use quorate_core::{Lsn, NodeId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::endpoint::{BETWEEN_NODES, endpoints};
use crate::scrub::{RepairRequest, Repaired};
use crate::{Empty, Tag, node_name};

/// Default of the longest time to restore everything.
pub const WAIT: Duration = Duration::from_secs(300);
/// Greatest allowed value for that time.
pub const WAIT_MAX: Duration = Duration::from_secs(3600);

endpoints! {
    Tag { name: "drills", about: "Rehearsed failures on the running cluster." };
    /// The running drill and past drills.
    Drills: Get "/api/drills", () => DrillList, errors [];
    /// Plan a drill without running it.
    PlanDrill: Post "/api/drill/plan", DrillPlanRequest => Plan, example {"drill": "switchover"};
    /// Begin a drill.
    BeginDrill: Post "/api/drill", DrillRequest => DrillBegun,
        example {"drill": "switchover", "wait_seconds": 300};
    /// Progress of a drill and, at its end, the report.
    DrillProgress: Post "/api/drill/progress", ConductorRequest => Progress, example {"node": "n2"};
    /// End the running drill, after it has undone its changes.
    AbortDrill: Post "/api/drill/abort", ConductorRequest => DrillAborted, example {};
}

endpoints! {
    BETWEEN_NODES;
    /// Cause a failure of this node, during a drill.
    BeginFault: Post "/api/drill/fault", FaultRequest => Empty, example {"fault": "pause_replay"};
    /// End this node's failure.
    EndFault: Post "/api/drill/heal", () => FaultEnded, errors [];
    /// Create the role and schema of a drill's clients on the writer.
    StageDrill: Post "/api/drill/stage", StageRequest => Staged,
        example {"number": 1, "verifier": "SCRAM-SHA-256$4096:c2FsdA==$YQ==:Yg==", "seconds": 600};
    /// Remove a drill's role and schema from this node's server.
    ClearDrill: Post "/api/drill/clear", () => Empty;
    /// Scrub the table of the drill `bad-page`. This node must be the writer.
    ScrubDrillTable: Post "/api/drill/scrub", () => Tally;
    /// Repair a standby during the drill `bad-page`. This node must be the writer.
    RepairDrillTable: Post "/api/drill/repair", RepairRequest => Repaired, example {"node": "n2"};
    /// Commit a change of Quorate's own row on this node, the writer.
    CommitCanary: Post "/api/drill/canary", () => Canary;
}

/// The drills that the cluster has recorded.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct DrillList {
    /// The running drill.
    pub under_way: Option<Running>,
    /// Finished drills, oldest first.
    pub past: Vec<Record>,
}

/// A request for a drill's plan.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DrillPlanRequest {
    /// The drill.
    pub drill: Drill,
}

/// A request to begin a drill.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DrillRequest {
    /// The drill.
    pub drill: Drill,
    /// Longest time in seconds for the cluster to return to normal.
    #[serde(default = "default_wait")]
    #[schemars(range(max = WAIT_MAX.as_secs()))]
    pub wait_seconds: u64,
    /// The node that runs the drill. Default: the node that the plan chooses.
    #[serde(default, deserialize_with = "node_name::optional")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub conductor: Option<NodeId>,
}

fn default_wait() -> u64 {
    WAIT.as_secs()
}

/// A drill that has begun.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct DrillBegun {
    /// The drill's number.
    pub id: u64,
    /// The node that runs the drill. Name it in requests for progress.
    pub conductor: NodeId,
}

/// A request to the node that runs a drill.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ConductorRequest {
    /// That node. Default: for `abort` the node that runs the drill, otherwise the answering node.
    #[serde(default, deserialize_with = "node_name::optional")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
}

/// A drill that is ending early.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct DrillAborted {
    /// The node that runs the drill.
    pub conductor: NodeId,
}

/// A request that a node causes a failure.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FaultRequest {
    /// The failure.
    pub fault: Fault,
}

/// A failure that has ended.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct FaultEnded {
    /// Bytes of WAL that the drill's slot kept.
    pub kept_bytes: Option<u64>,
}

/// A request to create the role and schema of a drill's clients.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StageRequest {
    /// Number of the drill.
    pub number: u64,
    /// SCRAM verifier of the clients' password.
    #[schemars(regex(pattern = r"^SCRAM-SHA-256\$"))]
    pub verifier: String,
    /// Seconds for which the role can log in.
    pub seconds: u64,
}

/// The login of a drill's clients.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Staged {
    /// Their role.
    pub role: String,
}

/// A committed change of Quorate's own row. A restore of the whole archive must have it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Canary {
    /// The row's new value.
    pub value: i64,
    /// The end of the WAL after the commit.
    pub end: Lsn,
}

/// The plan of a drill.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DrillPlan")]
pub struct Plan {
    /// The drill.
    pub drill: Drill,
    /// The purpose of the drill.
    pub intent: String,
    /// Possible effects on applications.
    pub cost: String,
    /// The node that conducts the drill.
    pub conductor: NodeId,
    /// The writer before the drill, which will be the writer again at the end.
    pub writer: NodeId,
    /// The node that fails. In the drill `restore` none does, and this is the conductor.
    pub victim: NodeId,
    /// Members of the commit rule. All must count for commits again at the end.
    pub cohort: BTreeSet<NodeId>,
    /// The steps, in the fault language if the drill causes a failure of a node.
    pub steps: Vec<String>,
}

/// A failure that a node can cause to itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Fault {
    /// PostgreSQL is killed.
    KillPostgres,
    /// The host seems lost: PostgreSQL is killed, and links and gateway do not answer.
    Lose,
    /// The node exchanges nothing with other nodes.
    Isolate,
    /// The node exchanges no Raft messages.
    Mute,
    /// The standby stops replaying.
    PauseReplay,
    /// The server gets a replication slot that nobody reads.
    OpenSlot,
    /// The writer's region exchanges nothing with the other regions.
    CutRegion,
    /// The standby overwrites one page of the drill's own table with zeros.
    ZeroPage,
}

/// A drill's progress, as reported by the conducting node.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DrillProgress")]
pub struct Progress {
    /// The number of the drill under way, or of the last one.
    pub id: u64,
    /// The steps and observations so far.
    pub course: Vec<Line>,
    /// The report, once the drill has ended.
    pub report: Option<Box<Report>>,
}

/// A line of a drill's progress.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DrillLine")]
pub struct Line {
    /// Milliseconds since the drill's clients started.
    pub ms: u64,
    /// The step or observation.
    pub text: String,
    /// Whether the report's chart marks it.
    pub marked: bool,
}

/// The report on a finished drill.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DrillReport")]
pub struct Report {
    /// The result, as recorded in the cluster's state.
    pub record: Record,
    /// ID of the cluster.
    pub cluster: String,
    /// The purpose of the drill.
    pub intent: String,
    /// The planned steps, in the fault language.
    pub steps: Vec<String>,
    /// The actual steps and observations.
    pub course: Vec<Line>,
    /// Start of the failure, in milliseconds since the drill's clients started.
    pub hurt_ms: Option<u64>,
    /// The clients' answers over time.
    pub rate: Vec<Column>,
    /// The cluster's events during the drill.
    pub events: Vec<Event>,
}

/// The clients' answers in a tenth of a second.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DrillColumn")]
pub struct Column {
    /// Writes acknowledged.
    pub written: u32,
    /// Errors of any kind.
    pub errors: u32,
}
