//! A cluster that follows, and changes of the lead.

use quorate_core::Lsn;
use quorate_core::follow::Copy;
use quorate_core::state::WallMillis;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Empty;
use crate::endpoint::{BETWEEN_NODES, WRITER, endpoints};

endpoints! {
    WRITER;
    /// Make this cluster the one that leads.
    ///
    /// Repeat the request while the outcome is `waiting`. After `taken`, an election follows.
    Lead: Post "/api/lead", LeadRequest => LeadAnswer, example {"dry_run": true};
    /// Ask the other cluster to take the lead, as planned. The answer is that cluster's.
    ReturnLead: Post "/api/lead/return", () => LeadAnswer;
    /// Make a superseded cluster follow, and rewind the commits that the leader lacks.
    Follow: Post "/api/follow", FollowRequest => Empty, example {};
    /// Remove the cluster that follows this one.
    ForgetFollower: Post "/api/follow/forget", () => Empty;
    /// Remove one of several clusters that follow this one.
    RemoveFollower: Post "/api/follow/remove", FollowerName => Empty, example {"cluster": "77aa10f2c3d4e5f6"};
}

endpoints! {
    BETWEEN_NODES;
    /// Report the WAL that this node of a follower has.
    FollowerCopy: Post "/api/follow/copy", () => Copy;
}

/// How to take the lead.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct LeadRequest {
    /// Lead without the other side's consent, and accept the loss of what has not arrived.
    pub without_the_other: bool,
    /// Only check.
    pub dry_run: bool,
    /// Accept a writer whose host lacks the locales, collations, libraries or archive of the data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_unfit: bool,
}

/// The result of one attempt.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct LeadAnswer {
    /// How far it came.
    pub outcome: LeadOutcome,
    /// The obstacles, or else what the cluster has and lacks.
    pub sentences: Vec<String>,
    /// Without the other side: what may be missing.
    pub loss: Option<Loss>,
}

/// How far an attempt came.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LeadOutcome {
    /// There are obstacles that may pass.
    Waiting,
    /// A dry run has found no obstacle.
    Ready,
    /// The cluster leads.
    Taken,
}

/// What a cluster knows about the commits that it lacks. The loss has no known upper bound.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "LeadLoss")]
pub struct Loss {
    /// The cluster has the WAL up to here.
    pub end: Lsn,
    /// Bytes of later WAL that the other side is known to have written.
    pub bytes_at_least: u64,
    /// No commit that was acknowledged before this time is missing. `None`: unknown.
    pub complete_until: Option<WallMillis>,
}

/// The cluster to follow. Default: the one that has superseded this one.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct FollowRequest {
    /// The link port of one of its nodes.
    pub address: Option<String>,
    /// Instead: a new connection string for the foreign server that this cluster follows.
    pub server: Option<String>,
    /// The cluster's token for a follower, or the server's password.
    pub token: Option<String>,
}

/// One of a leader's followers.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FollowerName {
    /// Its ID.
    pub cluster: String,
}
