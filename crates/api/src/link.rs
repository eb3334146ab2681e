//! The cluster's CA, and the connections between nodes.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::NodeId;
use quorate_core::state::CaStage;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Tag;
use crate::endpoint::endpoints;

endpoints! {
    Tag { name: "link", about: "The cluster's CA, and the connections between nodes." };
    /// Take one step in the replacement of the cluster's CA.
    RotateCa: Post "/api/ca/rotate", RotationRequest => RotationReport, example {"step": "check"};
    /// The CAs that this node trusts, and its streams with other nodes.
    NodeTrust: Get "/api/ca/trust", () => TrustReport, errors [];
    /// The host names of other nodes and clusters that this node has needed.
    HostNames: Get "/api/names", () => Vec<String>, errors [];
}

/// A request for one step.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RotationRequest {
    /// The step.
    pub step: RotationStep,
}

/// A step of a rotation. Each can be repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RotationStep {
    /// Only report.
    Check,
    /// Create a new CA and trust it, unless a rotation is under way or has to wait.
    Begin,
    /// End the present stage, unless it has to wait.
    Advance,
    /// Give up a new CA that has not signed yet.
    Cancel,
}

/// A rotation, as it was before the step.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct RotationReport {
    /// The stage. `null`: no rotation is under way.
    pub stage: Option<CaStage>,
    /// SHA-256 of each trusted CA's certificate. The first one signs.
    pub fingerprints: Vec<String>,
    /// The nodes and clusters that the next step waits for, each with the reason.
    pub waits_for: Vec<String>,
    /// What an operator must change before a new CA can sign.
    pub obstacles: Vec<String>,
    /// The secrets on a retired disk that a new CA does not replace.
    pub remaining_secrets: Vec<String>,
}

/// One node's trust.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct TrustReport {
    /// SHA-256 of each trusted CA's certificate. The first one has signed the node's certificate.
    pub fingerprints: Vec<String>,
    /// Why the node cannot update its certificate.
    pub problem: Option<String>,
    /// The IDs of its open streams, by peer.
    pub streams: BTreeMap<NodeId, BTreeSet<u64>>,
    /// The peers that have yet to confirm their streams from before the last change of the CAs.
    pub unconfirmed: BTreeSet<NodeId>,
}
