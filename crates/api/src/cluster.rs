//! The cluster as a whole: its status, the writer, and the members.

use quorate_core::combinations::{Checked, Operation};
use quorate_core::state::{Event, WallMillis};
use quorate_core::{NodeId, Term};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::endpoint::{LOOK, SETTINGS, WRITER, endpoints};
use crate::status::ClusterStatus;
use crate::{Tag, node_name};

/// Longest life of a join token: a week.
pub const TOKEN_MINUTES_MAX: u64 = 7 * 24 * 60;
/// Longest time that a request can wait for its result: a day.
pub const WAIT_SECONDS_MAX: u64 = 24 * 60 * 60;

endpoints! {
    LOOK;
    /// The cluster as this node sees it.
    Status: Get "/api/status", () => ClusterStatus, errors [];
    /// The last 500 events, oldest first.
    Events: Get "/api/events", () => Vec<Event>, errors [];
    /// What the cluster's other features mean for an operation. Changes nothing.
    ///
    /// The operation's own check also asks PostgreSQL, for example for its slots.
    Combinations: Get "/api/combinations", CombinationsQuery => Checked, errors [],
        example {"operation": "switchover"};
}

endpoints! {
    SETTINGS;
    /// Create a join token that lets one host join.
    Token: Post "/api/token", TokenRequest => JoinToken, example {"minutes": 30};
    /// Correct the address of a node that the other nodes do not reach any more.
    ///
    /// First correct `advertise` in the node's quorate.toml: once the node is connected, it
    /// publishes that address.
    Address: Post "/api/address", AddressRequest => NewAddress, errors [409, 503, 504],
        example {"node": "n4", "host": "10.0.0.4"};
}

endpoints! {
    WRITER;
    /// Make another node the writer, without losing a commit.
    Switchover: Post "/api/switchover", SwitchoverRequest => FormerTerm, example {"to": "n2"};
    /// Force an election, although the writer seems healthy.
    Failover: Post "/api/failover", FailoverRequest => FormerTerm, example {"to": "n2"};
    /// Pause automation: no failover until it is resumed.
    Pause: Post "/api/pause", () => Automation;
    /// Resume automation.
    Resume: Post "/api/resume", () => Automation;
}

endpoints! {
    Tag { name: "nodes", about: "Changes to one node." };
    /// Restart a node's PostgreSQL.
    Restart: Post "/api/restart", RestartRequest => OnNode, errors [409, 503, 504],
        example {"node": "n2", "wait_seconds": 120};
    /// Begin to send a node's clients, and its work as the writer, to other nodes.
    ///
    /// The drain is complete when the node's `drain.stage` in the status is `drained`.
    Drain: Post "/api/drain", DrainRequest => OnNode, example {"node": "n2"};
    /// Let a drained node serve clients again.
    Undrain: Post "/api/undrain", DrainRequest => OnNode, example {"node": "n2"};
    /// Replace a standby's data directory with a new copy.
    Rebuild: Post "/api/rebuild", RebuildRequest => OnNode, errors [409, 503, 504],
        example {"node": "n2"};
    /// Remove a node from the cluster.
    Remove: Post "/api/remove", RemoveRequest => OnNode, errors [409, 503, 504],
        example {"node": "n4", "wait_seconds": 120};
    /// Remove the answering node from the cluster and turn its data into an ordinary PostgreSQL
    /// server.
    Standalone: Post "/api/standalone", () => Released, errors [409, 503, 504];
}

/// The query of a request that one node answers.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NodeQuery {
    /// The node that answers.
    #[serde(default, deserialize_with = "node_name::optional")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
}

/// A request for a join token.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenRequest {
    /// Minutes until the join token expires.
    #[schemars(range(min = 1, max = TOKEN_MINUTES_MAX))]
    pub minutes: u64,
    /// Whether the token admits a cluster that follows, instead of a node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follower: bool,
}

/// A join token for one host.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct JoinToken {
    /// The join token.
    pub token: String,
    /// When it expires, in milliseconds since 1970.
    pub expires: WallMillis,
    /// Address that the new host passes to `quorate join`.
    pub link: Option<String>,
}

/// A node's new host.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AddressRequest {
    /// The node.
    #[serde(deserialize_with = "node_name::required")]
    pub node: NodeId,
    /// The host's name or address, as in `advertise` of the node's quorate.toml.
    pub host: String,
    /// The link port. Default: unchanged.
    pub link_port: Option<u16>,
    /// Only the asked node uses the address, until the cluster records a new one. Needs no
    /// majority.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub local: bool,
}

/// A corrected address.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct NewAddress {
    /// The node.
    pub node: NodeId,
    /// Address at which the other nodes now connect to it.
    pub link: String,
}

/// A request for a switchover.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SwitchoverRequest {
    /// The next writer. Default: the best standby.
    #[serde(default, deserialize_with = "node_name::optional")]
    pub to: Option<NodeId>,
    /// Accept a writer whose host lacks the locales, collations, libraries or archive of the data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_unfit: bool,
}

/// A request for an election.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FailoverRequest {
    /// The preferred next writer among standbys with equal WAL.
    #[serde(default, deserialize_with = "node_name::optional")]
    pub to: Option<NodeId>,
    /// Bytes of the former writer's WAL that this election may lose.
    pub allow_loss: Option<u64>,
    /// Accept a writer whose host lacks the locales, collations, libraries or archive of the data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_unfit: bool,
}

/// An operation to check.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CombinationsQuery {
    /// The operation.
    pub operation: Operation,
    /// The database of a copy, a stream, a region or shards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database: Option<String>,
}

/// A change of writer that has begun.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct FormerTerm {
    /// The term before the change. The change is complete when the status shows a writer of a later
    /// term.
    pub term: Term,
}

/// The state of automation.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Automation {
    /// Whether it is paused.
    pub paused: bool,
}

/// A request to restart PostgreSQL.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RestartRequest {
    /// The node. Default: the answering node.
    #[serde(default, deserialize_with = "node_name::optional")]
    pub node: Option<NodeId>,
    /// Seconds to wait before the request fails with 504.
    #[serde(default = "default_wait")]
    #[schemars(range(max = WAIT_SECONDS_MAX))]
    pub wait_seconds: u64,
}

/// A request to begin or end a drain.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DrainRequest {
    /// The node.
    #[serde(deserialize_with = "node_name::required")]
    pub node: NodeId,
}

/// A request to rebuild a standby.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RebuildRequest {
    /// The node. Default: the answering node.
    #[serde(default, deserialize_with = "node_name::optional")]
    pub node: Option<NodeId>,
    /// Take the source's damaged pages too. A patch or a copy that has stopped at them continues.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accept_damage: bool,
}

/// A request to remove a node.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveRequest {
    /// The node.
    #[serde(deserialize_with = "node_name::required")]
    pub node: NodeId,
    /// Seconds to wait before the request fails with 504.
    #[serde(default = "default_wait")]
    #[schemars(range(max = WAIT_SECONDS_MAX))]
    pub wait_seconds: u64,
    /// Remove a node that is down although quorum tables may lose items with it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lose_items: bool,
}

fn default_wait() -> u64 {
    120
}

/// An action that succeeded on one node.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct OnNode {
    /// The node.
    pub node: NodeId,
}

/// A server that Quorate no longer manages.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct Released {
    /// The next step.
    pub text: String,
    /// The server's data directory.
    pub data_dir: String,
}
