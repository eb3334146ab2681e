//! Alerts and silences.

use quorate_core::alert::{Rule, Severity, Silence as Silenced};
use quorate_core::state::WallMillis;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::cluster::NodeQuery;
use crate::endpoint::endpoints;
use crate::status::AlertStatus;
use crate::{Empty, Tag};

/// Longest reason and subject of a silence, in characters. Both are stored in the event history,
/// which `/api/events` returns as a whole.
pub const SILENCE_CHARS_MAX: usize = 1000;

endpoints! {
    Tag { name: "alerts", about: "Alerts, and silences that stop Quorate from sending them." };
    /// Alerts that fire, are silenced, or are about to fire.
    ///
    /// By default the coordinator answers, because only it knows alerts that are about to fire.
    Alerts: Get "/api/alerts", NodeQuery => AlertList, example {"node": "n1"};
    /// The definitions of all alerts.
    AlertRules: Get "/api/alerts/rules", () => Vec<AlertRuleDefinition>, errors [];
    /// Stop sending an alert to receivers for a while.
    Silence: Post "/api/alerts/silence", SilenceRequest => SilenceEnd,
        example {"rule": "node-down", "subject": "n2", "minutes": 60, "because": "the rack moves"};
    /// End a silence early.
    Unsilence: Post "/api/alerts/unsilence", UnsilenceRequest => Empty,
        example {"rule": "node-down", "subject": "n2"};
}

/// The present alerts and silences.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct AlertList {
    /// The most severe first.
    pub alerts: Vec<AlertStatus>,
    /// The silences.
    pub silences: Vec<Silenced>,
}

/// When an alert fires and ends.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct AlertRuleDefinition {
    /// The alert's name, also the name of its runbook.
    pub rule: Rule,
    /// Its severity.
    pub severity: Severity,
    /// How long its condition must last before the alert fires.
    pub hold_seconds: u64,
    /// How long its condition must be over before the alert ends.
    pub resolve_seconds: u64,
    /// What it reports.
    pub summary: String,
}

/// A request to silence alerts.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SilenceRequest {
    /// The alert. Default: all.
    #[schemars(with = "Option<Rule>")]
    pub rule: Option<String>,
    /// The node, slot or other subject. Default: any.
    #[schemars(length(max = SILENCE_CHARS_MAX))]
    pub subject: Option<String>,
    /// Length of the silence.
    #[schemars(range(min = 1, max = 43_200))]
    pub minutes: u64,
    /// The reason, shown to others.
    #[schemars(length(min = 1, max = SILENCE_CHARS_MAX))]
    pub because: String,
}

/// A silence that has begun.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct SilenceEnd {
    /// Its end, in milliseconds since 1970.
    pub until: WallMillis,
}

/// The same values as in the request that silenced the alert.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UnsilenceRequest {
    /// The alert.
    #[schemars(with = "Option<Rule>")]
    pub rule: Option<String>,
    /// The subject.
    pub subject: Option<String>,
}
