//! Major upgrades of PostgreSQL.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Tag;
use crate::copies::{ProgressReport, Revision};
use crate::endpoint::{BETWEEN_NODES, endpoints};
use quorate_core::combinations::Checked;

endpoints! {
    Tag { name: "upgrade", about: "Major upgrades of PostgreSQL." };
    /// The upgrade that is under way.
    UpgradeStatus: Get "/api/upgrade", () => UpgradeState;
    /// Check an upgrade, and begin it unless there are obstacles.
    BeginUpgrade: Post "/api/upgrade/begin", BeginUpgradeRequest => Checked, example {"major": 18, "check": true};
    /// Switch versions, or end the upgrade. The status shows the outcome.
    AdvanceUpgrade: Post "/api/upgrade/step", UpgradeStepRequest => Revision, example {"step": "switch"};
}

endpoints! {
    BETWEEN_NODES;
    /// List what this host lacks for an upgrade.
    CheckUpgradeHost: Post "/api/upgrade/host", HostNeeds => Vec<String>,
        example {"major": 18, "bytes": 1000, "libraries": [], "extensions": ["citext"]};
    /// The same for all data nodes of this cluster, which follows the caller's.
    CheckUpgradeHosts: Post "/api/upgrade/hosts", HostNeeds => Vec<String>,
        example {"major": 18, "bytes": 1000, "libraries": [], "extensions": ["citext"]};
}

/// A new upgrade.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BeginUpgradeRequest {
    /// The new major version.
    pub major: u32,
    /// Use no stream: hold clients while `pg_upgrade` runs, and switch.
    #[serde(default)]
    pub simple: bool,
    /// With `simple`: switch before the standbys have copied the new version.
    #[serde(default)]
    pub alone: bool,
    /// Only check.
    #[serde(default)]
    pub check: bool,
    /// Do not run `pg_upgrade` on a copy of the schemas first.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_rehearsal: bool,
    /// With `simple`: as in the step `switch`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accept_gaps: bool,
}

/// The next step of an upgrade.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UpgradeStepRequest {
    /// The step.
    pub step: UpgradeStep,
    /// Switch even if standbys lack the other version's data.
    #[serde(default)]
    pub alone: bool,
    /// Switch even if a stream or a slot cannot continue there. It ends with a gap.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub accept_gaps: bool,
}

/// A step that an operator decides.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum UpgradeStep {
    /// Let the new version serve.
    Switch,
    /// Let the old version serve again.
    Back,
    /// Remove the old version's data.
    Finish,
    /// Remove the new version's data.
    Abandon,
}

/// What each data node needs.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HostNeeds {
    /// The new major version.
    pub major: u32,
    /// The size of all databases.
    pub bytes: u64,
    /// The libraries of functions, and the preloaded ones.
    pub libraries: BTreeSet<String>,
    /// The extensions of all databases.
    pub extensions: BTreeSet<String>,
}

/// The version of the cluster.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct UpgradeState {
    /// The writer's major version.
    pub major: u32,
    /// The upgrade that is under way.
    pub upgrade: Option<UpgradeReport>,
}

/// The state of an upgrade.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct UpgradeReport {
    /// The old major version.
    pub from: u32,
    /// The new one.
    pub to: u32,
    /// Whether it uses no stream.
    pub simple: bool,
    /// Grows with each change of the upgrade's record.
    pub revision: u64,
    /// Whether the new version serves.
    pub switched: bool,
    /// How far the other version is.
    pub stage: UpgradeStage,
    /// Why the stream has ended, or else why the last switch was given up.
    pub because: Option<String>,
    /// The writer's work.
    pub progress: ProgressReport,
}

/// How far the version is that does not serve.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum UpgradeStage {
    /// It is not ready yet.
    Preparing,
    /// It follows on every node of the cohort, and can take over.
    Ready,
    /// It is about to take over.
    Switching,
    /// It no longer follows, and cannot take over.
    Detached,
    /// Its data is being removed.
    Ending,
}

impl UpgradeReport {
    /// The state and the next step, in one line.
    pub fn line(&self) -> String {
        let (serves, other) =
            if self.switched { (self.to, self.from) } else { (self.from, self.to) };
        let (words, because) = (self.progress.words(), self.because.as_deref().unwrap_or_default());
        let rest = match (self.stage, self.switched) {
            (UpgradeStage::Preparing, _) => format!("{other} is not ready: {words}"),
            (UpgradeStage::Ready, false) => {
                format!("{other} is ready, {words}: run `quorate upgrade switch`")
            }
            (UpgradeStage::Ready, true) => {
                format!(
                    "{other} follows, {words}: run `quorate upgrade finish`, or `quorate upgrade back`"
                )
            }
            (UpgradeStage::Switching, _) => format!("{other} is taking over: {words}"),
            (UpgradeStage::Detached, false) => {
                format!(
                    "{other} cannot take over: {because}. Begin again, or run `quorate upgrade abandon`"
                )
            }
            (UpgradeStage::Detached, true) => {
                format!("There is no way back to {other}: {because}. Run `quorate upgrade finish`")
            }
            (UpgradeStage::Ending, _) => format!("{other} is being removed: {words}"),
        };
        format!("PostgreSQL {serves} is the cluster's version. {rest}")
    }
}
