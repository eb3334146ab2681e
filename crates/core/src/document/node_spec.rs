//! The section `nodes.NAME` of the cluster document.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Invalid, Timing};
use crate::NodeId;
use crate::contract::{Contract, ContractSpec};
use crate::role::{Preset, Role};

/// Settings of one node in the cluster document.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct NodeSpec {
    /// The role of the node's copy. Changes live.
    pub role: Role,
    /// Among candidates with equal WAL, the highest priority becomes the writer. Changes live.
    pub priority: u8,
    /// Its share of the reads, in proportion to other replicas of its kind: 1 to 100. Changes live.
    #[serde(skip_serializing_if = "is_default_weight")]
    pub weight: u8,
    /// Whether it may become the writer. Unset: role `ha` only. If not, its copy does not count for
    /// commits either, because the last copy of a commit must be on a possible writer. Changes
    /// live.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub promotable: Option<bool>,
    /// Whether commits may wait for it. Unset: role `ha` only. If not, it becomes the writer only
    /// with `timing = "async"`. Changes live.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sync: Option<bool>,
    /// The standby that sends WAL to it instead of the writer, while that standby follows the
    /// writer. Only for nodes that never count for commits. Changes live.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub follow: Option<NodeId>,
    /// For role `delayed`: the delay of replay, in milliseconds. Changes live.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay_ms: Option<u64>,
    /// `hot_standby_feedback` of its server. Unset: the role's value. Changes live.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub feedback: Option<bool>,
    /// `max_standby_streaming_delay` of its server in milliseconds, 0 for no limit. Unset: the
    /// role's value. Changes live.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub conflict_delay_ms: Option<u64>,
    /// `statement_timeout` of its server while it is a standby, in milliseconds, 0 for none. Unset:
    /// the role's value. Changes live.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub statement_timeout_ms: Option<u64>,
    /// How late the copy may be, and what happens beyond that. Changes live.
    #[serde(skip_serializing_if = "ContractSpec::is_default")]
    pub contract: ContractSpec,
}

impl Default for NodeSpec {
    fn default() -> Self {
        Self {
            role: Role::Ha,
            priority: 100,
            weight: DEFAULT_WEIGHT,
            promotable: None,
            sync: None,
            follow: None,
            delay_ms: None,
            feedback: None,
            conflict_delay_ms: None,
            statement_timeout_ms: None,
            contract: ContractSpec::default(),
        }
    }
}

/// A replica's weight unless it has its own. At `fresh`, the writer has it, too.
pub const DEFAULT_WEIGHT: u8 = 10;
const WEIGHT_MAX: u8 = 100;
/// The default delay of a `delayed` copy.
const DELAY_MS: u64 = 60 * 60 * 1000;
const DELAY_MS_MAX: u64 = 7 * 24 * 60 * 60 * 1000;

fn is_default_weight(weight: &u8) -> bool {
    *weight == DEFAULT_WEIGHT
}

impl NodeSpec {
    /// Whether it may become the writer.
    pub fn may_write(&self) -> bool {
        self.role == Role::Ha && self.promotable != Some(false)
    }

    /// Whether its copy may count for commits of a cluster with this timing.
    pub fn counts(&self, timing: Timing) -> bool {
        self.may_write() && (self.sync != Some(false) || timing == Timing::Async)
    }

    /// The delay of its replay.
    pub fn delay(&self) -> Duration {
        match self.role {
            Role::Delayed => Duration::from_millis(self.delay_ms.unwrap_or(DELAY_MS)),
            Role::Ha | Role::Read | Role::Reporting | Role::Analytics | Role::Dr => Duration::ZERO,
        }
    }

    /// Server settings of its role, with this node's exceptions.
    pub fn preset(&self) -> Preset {
        let preset = self.role.preset();
        Preset {
            feedback: self.feedback.unwrap_or(preset.feedback),
            conflict_delay_ms: match self.conflict_delay_ms {
                None => preset.conflict_delay_ms,
                Some(0) => None,
                Some(ms) => Some(ms),
            },
            statement_timeout_ms: self.statement_timeout_ms.unwrap_or(preset.statement_timeout_ms),
            ..preset
        }
    }

    /// Its contract, with the defaults of its role.
    pub fn contract(&self) -> Contract {
        self.contract.of(self.role, self.delay())
    }

    pub(super) fn validate(&self, path: &str, problems: &mut Vec<Invalid>) {
        let mut bad = |field: &str, problem: &str| {
            let problem = problem.to_owned();
            problems.push(Invalid { field: format!("{path}.{field}"), problem });
        };
        if !(1..=WEIGHT_MAX).contains(&self.weight) {
            bad("weight", "use 1 to 100");
        }
        if self.role != Role::Ha && self.promotable == Some(true) {
            bad(
                "promotable",
                "only a node with node role ha may become the writer: change the node role",
            );
        }
        if self.role != Role::Ha && self.sync == Some(true) {
            bad("sync", "commits wait for nodes with node role ha only: change the node role");
        }
        if self.promotable == Some(false) && self.sync == Some(true) {
            bad(
                "sync",
                "commits never wait for a node with promotable = false: change promotable or sync",
            );
        }
        match self.delay_ms {
            Some(_) if self.role != Role::Delayed => {
                bad("delay_ms", "only nodes with node role delayed have a delay: remove the delay");
            }
            Some(ms) if !(1000..=DELAY_MS_MAX).contains(&ms) => {
                bad("delay_ms", "use 1000 milliseconds to 7 days");
            }
            Some(_) | None => {}
        }
        self.contract.validate(&format!("{path}.contract"), self.role, problems);
    }
}
