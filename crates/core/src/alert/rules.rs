//! The table of all alert rules. Prometheus' rules and the web page use it, and
//! `docs/reference/alerts.md` repeats it.

use std::fmt;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Severity;

/// An alert rule. Its name is also the name of its runbook.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
#[schemars(rename = "AlertRule")]
pub enum Rule {
    /// No node accepts writes.
    WriterDown,
    /// The writer failed, and was replaced or restarted.
    FailoverHappened,
    /// A node knows no leader of consensus, because too few voters are left or the node is cut off.
    NoMajority,
    /// A node has seen a broken [invariant](crate::invariant), such as two writers in one term.
    TwoWriters,
    /// A node sends no heartbeats.
    NodeDown,
    /// A standby does not follow the writer.
    ReplicationBroken,
    /// A standby's replication lag exceeds its contract.
    LagOverContract,
    /// Commits wait, because too few standbys follow the writer.
    CommitsWait,
    /// Commits have fewer copies than configured.
    ClusterDegraded,
    /// The number of voters is even.
    EvenVoters,
    /// A disk has little free space.
    Disk,
    /// A node's certificate is about to expire.
    CertificateExpiry,
    /// A node's wall clock is wrong.
    Clock,
    /// Automation is paused.
    AutomationPaused,
    /// Nodes run different versions.
    VersionSkew,
    /// The writer rejects writes, because its disk is almost full.
    WritesStopped,
    /// A slot keeps more WAL than its budget, or is no longer usable.
    SlotOverBudget,
    /// A slot is near its budget, or its consumer lags too much.
    SlotNearBudget,
    /// A slot has no owner.
    SlotUnknown,
    /// The consumer of a slot has missed changes.
    SlotGap,
    /// A validation query did not return true.
    ValidationFailed,
    /// WAL waits to be archived.
    ArchiveBehind,
    /// Another copy of the cluster uses the archive's folder.
    ArchiveConflict,
    /// The archive has no backup that leads to the present, or the daily backup is missing.
    BackupMissing,
    /// A backup has found a data page with a wrong checksum on a node.
    PageDamaged,
    /// A second disk with a node's identity was refused.
    NodeCopied,
    /// The writer will soon run out of transaction IDs.
    Wraparound,
    /// The last restore drill failed.
    RestoreFailed,
    /// This region lacks too much of another region's changes.
    RegionLag,
    /// Another region's clock differs from this region's.
    RegionClock,
    /// This region needs an operator, for example for open conflicts or parked rows.
    RegionAttention,
    /// A finding that has no rule of its own.
    Attention,
}

/// Definition of a rule.
#[derive(Debug, Clone, Copy)]
pub struct AlertRule {
    /// The rule.
    pub rule: Rule,
    /// Its highest severity.
    pub severity: Severity,
    /// How long its condition must last before the alert fires.
    pub hold: Duration,
    /// How long its condition must be over before the alert is resolved.
    pub resolve: Duration,
    /// The condition, as a short sentence.
    pub summary: &'static str,
}

const fn rule(
    rule: Rule,
    severity: Severity,
    hold_seconds: u64,
    resolve_seconds: u64,
    summary: &'static str,
) -> AlertRule {
    let hold = Duration::from_secs(hold_seconds);
    AlertRule { rule, severity, hold, resolve: Duration::from_secs(resolve_seconds), summary }
}

/// All rules. Each `hold` is longer than the cluster's own repair takes.
pub const RULES: &[AlertRule] = &[
    rule(Rule::WriterDown, Severity::Critical, 10, 3, "no node takes writes"),
    rule(Rule::FailoverHappened, Severity::Warning, 0, 0, "a failover replaced the writer"),
    rule(
        Rule::NoMajority,
        Severity::Critical,
        10,
        5,
        "a node cannot reach a majority of the voters",
    ),
    rule(Rule::TwoWriters, Severity::Critical, 0, 60, "split brain, or lost commits"),
    rule(Rule::NodeDown, Severity::Warning, 20, 5, "a node sends no heartbeats"),
    rule(
        Rule::ReplicationBroken,
        Severity::Warning,
        20,
        5,
        "a standby does not stream from the writer",
    ),
    rule(Rule::LagOverContract, Severity::Critical, 1, 0, "replication lag violates the contract"),
    rule(Rule::CommitsWait, Severity::Critical, 5, 3, "commits wait for standbys"),
    rule(Rule::ClusterDegraded, Severity::Warning, 10, 5, "commits have too few copies"),
    rule(Rule::EvenVoters, Severity::Warning, 300, 0, "the number of voters is even"),
    rule(Rule::Disk, Severity::Critical, 30, 30, "a disk has little free space"),
    rule(Rule::CertificateExpiry, Severity::Critical, 60, 0, "a certificate is about to expire"),
    rule(Rule::Clock, Severity::Warning, 30, 30, "a wall clock is wrong"),
    rule(Rule::AutomationPaused, Severity::Warning, 900, 0, "automation is paused"),
    rule(Rule::VersionSkew, Severity::Warning, 3600, 0, "nodes run different versions"),
    rule(Rule::WritesStopped, Severity::Critical, 0, 3, "an almost full disk stops all writes"),
    rule(Rule::SlotOverBudget, Severity::Critical, 0, 5, "a slot keeps more WAL than its budget"),
    rule(Rule::SlotNearBudget, Severity::Warning, 5, 5, "a slot is near its limits"),
    rule(Rule::SlotUnknown, Severity::Warning, 60, 0, "a slot has no owner"),
    rule(Rule::SlotGap, Severity::Critical, 0, 0, "the consumer of a slot has missed changes"),
    rule(Rule::ValidationFailed, Severity::Critical, 0, 0, "a validation query did not pass"),
    rule(Rule::ArchiveBehind, Severity::Warning, 0, 5, "the archive lacks recent WAL"),
    rule(Rule::ArchiveConflict, Severity::Critical, 0, 30, "two clusters use one archive folder"),
    rule(Rule::BackupMissing, Severity::Critical, 60, 0, "the archive lacks a backup"),
    rule(Rule::PageDamaged, Severity::Critical, 0, 0, "a node has a damaged data page"),
    rule(Rule::NodeCopied, Severity::Warning, 0, 5, "a copy of a node was refused"),
    rule(Rule::Wraparound, Severity::Critical, 0, 5, "transaction IDs are running out"),
    rule(Rule::RestoreFailed, Severity::Critical, 0, 0, "the last restore drill failed"),
    rule(Rule::RegionLag, Severity::Warning, 10, 5, "replication lag from another region"),
    rule(Rule::RegionClock, Severity::Warning, 10, 10, "the clocks of two regions differ"),
    rule(Rule::RegionAttention, Severity::Critical, 30, 5, "this region needs an operator"),
    rule(Rule::Attention, Severity::Critical, 30, 5, "another problem needs an operator"),
];

impl Rule {
    /// The rule's name, also of its runbook.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::WriterDown => "writer-down",
            Self::FailoverHappened => "failover-happened",
            Self::NoMajority => "no-majority",
            Self::TwoWriters => "two-writers",
            Self::NodeDown => "node-down",
            Self::ReplicationBroken => "replication-broken",
            Self::LagOverContract => "lag-over-contract",
            Self::CommitsWait => "commits-wait",
            Self::ClusterDegraded => "cluster-degraded",
            Self::EvenVoters => "even-voters",
            Self::Disk => "disk",
            Self::CertificateExpiry => "certificate-expiry",
            Self::Clock => "clock",
            Self::AutomationPaused => "automation-paused",
            Self::VersionSkew => "version-skew",
            Self::WritesStopped => "writes-stopped",
            Self::SlotOverBudget => "slot-over-budget",
            Self::SlotNearBudget => "slot-near-budget",
            Self::SlotUnknown => "slot-unknown",
            Self::SlotGap => "slot-gap",
            Self::ValidationFailed => "validation-failed",
            Self::ArchiveBehind => "archive-behind",
            Self::ArchiveConflict => "archive-conflict",
            Self::BackupMissing => "backup-missing",
            Self::PageDamaged => "page-damaged",
            Self::NodeCopied => "node-copied",
            Self::Wraparound => "wraparound",
            Self::RestoreFailed => "restore-failed",
            Self::RegionLag => "region-lag",
            Self::RegionClock => "region-clock",
            Self::RegionAttention => "region-attention",
            Self::Attention => "attention",
        }
    }

    /// Whether the alert reports an event instead of a condition. Receivers get it once, without
    /// its end.
    pub fn is_event(self) -> bool {
        self == Self::FailoverHappened
    }

    /// Finds a rule by its name.
    pub fn from_word(word: &str) -> Option<Self> {
        RULES.iter().map(|r| r.rule).find(|r| r.as_str() == word)
    }

    /// The rule's definition.
    pub fn definition(self) -> &'static AlertRule {
        // A test checks that every rule is in the table.
        RULES.iter().find(|r| r.rule == self).unwrap_or(&RULES[0])
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}
