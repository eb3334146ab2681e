//! A database that Citus shards over several clusters.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::NodeId;
use quorate_core::Secret;
use quorate_core::finding::Finding;
use quorate_core::human_readable::{bytes, seconds};
use quorate_core::shards::Stage;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::cluster::JoinToken;
use crate::endpoint::endpoints;
use crate::{Empty, Tag};

endpoints! {
    Tag { name: "shards", about: "A database that Citus shards over several clusters." };
    /// All groups, as their writers report them. None if the cluster is no group.
    ShardGroups: Get "/api/shards", () => Vec<GroupReport>;
    /// Make this cluster the coordinator, unless the answer names something that it lacks.
    CreateShards: Post "/api/shards/create", CreateShardsRequest => Readiness, example {"database": "shop", "check": true};
    /// Make a token with which one cluster can join as a worker within an hour.
    ShardsToken: Post "/api/shards/token", () => JoinToken;
    /// Make this cluster a worker, unless the answer names something that it lacks.
    JoinShards: Post "/api/shards/join", JoinShardsRequest => Readiness,
        example {"address": "10.0.0.1:6433", "token": "qt1-…", "name": "w1", "check": true};
    /// Begin or cancel the removal of a worker. It ends when the group is no longer listed.
    RemoveWorker: Post "/api/shards/remove", RemoveWorkerRequest => Empty, example {"name": "w1"};
    /// Forget the other groups, in a cluster that none of them needs.
    LeaveShards: Post "/api/shards/leave", () => Empty;
    /// Create one restore point in all groups. Answers with each group's position.
    ShardsPoint: Post "/api/shards/point", ShardsPointRequest => BTreeMap<String, String>, example {"name": "nightly"};
    /// Let restored groups work together again.
    ResumeShards: Post "/api/shards/resume", ResumeShardsRequest => Empty, example {};
}

/// A new coordinator.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateShardsRequest {
    /// The database, which must exist.
    pub database: String,
    /// Only check.
    #[serde(default)]
    pub check: bool,
}

/// A new worker.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinShardsRequest {
    /// The link port of one of the coordinator's nodes.
    pub address: String,
    /// The coordinator's token.
    pub token: Secret,
    /// The name of the group.
    pub name: String,
    /// Only check.
    #[serde(default)]
    pub check: bool,
}

/// What a cluster lacks to become a group. If it lacks anything, nothing has changed.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ShardsReadiness")]
pub struct Readiness {
    /// Each obstacle, with its remedy.
    pub obstacles: Vec<String>,
    /// The values that `postgresql` in the cluster document needs.
    pub settings: BTreeMap<String, String>,
    /// Whether PostgreSQL must restart on all nodes.
    pub restart: bool,
}

/// A worker's removal.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveWorkerRequest {
    /// Its group.
    pub name: String,
    /// Block each shard's writes while it moves. Tables without a primary key need that.
    #[serde(default)]
    pub block_writes: bool,
    /// Keep the worker after all.
    #[serde(default)]
    pub cancel: bool,
}

/// A restore point.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ShardsPointRequest {
    /// Its name.
    pub name: String,
}

/// The end of a restore.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ResumeShardsRequest {
    /// Accept groups from different moments, which may have parts of transactions, or lack shards.
    pub allow_loss: bool,
}

/// One group.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ShardGroup")]
pub struct GroupReport {
    /// Its name.
    pub name: String,
    /// Its cluster's ID.
    pub cluster: String,
    /// How far Citus has it.
    pub stage: Stage,
    /// Why its writer does not answer, or why the coordinator cannot add or remove it.
    pub problem: Option<String>,
    /// Its writer's answer.
    pub facts: Option<GroupFacts>,
}

/// What a group's writer reports.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ShardGroupFacts")]
pub struct GroupFacts {
    /// The writer.
    pub writer: NodeId,
    /// The greatest replication lag of its standbys, delayed ones apart.
    pub lag_ms: Option<u64>,
    /// Its shards of distributed tables.
    pub shards: u64,
    /// The size of its database.
    pub bytes: u64,
    /// Whether it was restored, and waits for the others.
    pub held: bool,
    /// The restore point of all groups at which it waits.
    pub point: Option<String>,
    /// All that is wrong in its cluster.
    pub findings: Vec<Finding>,
    /// From the coordinator: the worker that it cannot add or remove, and why.
    pub stuck: Option<(String, String)>,
}

impl GroupReport {
    /// The headings of [`Self::cells`].
    pub const HEADINGS: [&str; 7] =
        ["group", "cluster", "state", "writer", "lag", "shards", "size"];

    /// Its row in a table.
    pub fn cells(&self) -> Vec<String> {
        let state = match (&self.facts, self.stage) {
            (None, _) => "NO ANSWER",
            (Some(facts), _) if facts.held => "RESTORED",
            (_, Stage::Joining) => "joining",
            (_, Stage::Active) => "active",
            (_, Stage::Draining | Stage::DrainingBlocked) => "draining",
        };
        let none = || "-".to_owned();
        let figures = self.facts.as_ref().map_or_else(
            || [(); 4].map(|()| none()),
            |it| {
                let lag = it.lag_ms.map_or_else(none, |ms| seconds(Duration::from_millis(ms)));
                [it.writer.to_string(), lag, it.shards.to_string(), bytes(it.bytes)]
            },
        );
        [self.name.clone(), self.cluster.clone(), state.to_owned()]
            .into_iter()
            .chain(figures)
            .collect()
    }

    /// One sentence for each thing that is wrong.
    pub fn troubles(&self) -> Vec<String> {
        let found = self
            .facts
            .iter()
            .flat_map(|it| &it.findings)
            .map(|it| format!("{}: {}", it.severity, it.text()));
        self.problem
            .iter()
            .cloned()
            .chain(found)
            .map(|text| format!("{}: {text}", self.name))
            .collect()
    }
}
