//! The history of a standby's replication lag.

use quorate_core::NodeId;
use quorate_core::lag::{Percentiles, Point};
use quorate_core::limits::LAG_POINTS_ASKED_MAX;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::endpoint::{LOOK, endpoints};
use crate::node_name;

endpoints! {
    LOOK;
    /// Replication lag of a standby since this node's process started.
    Lag: Get "/api/lag", LagQuery => LagHistory, errors [409],
        example {"node": "n2", "minutes": 10, "points": 60};
}

/// The part of a standby's history to return.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LagQuery {
    /// The standby.
    #[serde(deserialize_with = "node_name::required")]
    pub node: NodeId,
    /// How many minutes back.
    #[serde(default = "default_minutes")]
    pub minutes: u64,
    /// Most points in the answer, up to 2400. Each point shows the worst lag of its interval.
    #[serde(default = "default_points")]
    pub points: usize,
}

pub(crate) fn default_minutes() -> u64 {
    10
}

pub(crate) fn default_points() -> usize {
    LAG_POINTS_ASKED_MAX
}

/// A standby's replication lag over time.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct LagHistory {
    /// The standby.
    pub node: NodeId,
    /// Oldest first.
    pub points: Vec<Point>,
    /// Its lag in the last minutes.
    pub lately: Option<Percentiles>,
}
