//! A problem of the cluster, as people and programs see it. [`crate::findings`] finds them.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::limits::{FINDING_TEXT_BYTES_MAX, FINDINGS_REPORTED_MAX};

/// Severity of a finding or an alert.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Default,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// For information. No action is needed.
    Info,
    /// Needs attention in working hours.
    #[default]
    Warning,
    /// Needs attention at once, also at night.
    Critical,
}

impl Severity {
    /// The name of the severity.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// One problem that exists now.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct Finding {
    /// The kind of problem, such as `node-down`. It never changes, unlike the sentence.
    pub id: String,
    /// `cluster`, `hosts`, or the name of a subsystem, such as `backups`.
    pub area: String,
    /// How urgent the problem is.
    pub severity: Severity,
    /// The node, slot, table or other thing that has the problem. Empty: the whole cluster.
    pub subject: String,
    /// The problem.
    pub sentence: String,
    /// What to do. Empty if nothing needs doing.
    pub remedy: String,
}

impl Finding {
    /// A warning about the whole cluster, without a remedy.
    pub fn new(area: &str, id: &str, sentence: impl Into<String>) -> Self {
        Self {
            id: id.to_owned(),
            area: area.to_owned(),
            severity: Severity::Warning,
            subject: String::new(),
            sentence: sentence.into(),
            remedy: String::new(),
        }
    }

    /// The same about one thing.
    pub fn about(self, subject: impl ToString) -> Self {
        Self { subject: subject.to_string(), ..self }
    }

    /// The same with another severity.
    pub fn severity(self, severity: Severity) -> Self {
        Self { severity, ..self }
    }

    /// The same, but critical.
    pub fn critical(self) -> Self {
        self.severity(Severity::Critical)
    }

    /// The same with a remedy.
    pub fn remedy(self, remedy: impl Into<String>) -> Self {
        Self { remedy: remedy.into(), ..self }
    }

    /// The problem and its remedy.
    pub fn text(&self) -> String {
        match self.remedy.as_str() {
            "" => self.sentence.clone(),
            remedy => format!("{}. {remedy}", self.sentence.trim_end_matches('.')),
        }
    }
}

/// The most severe of a node's own findings, cut to fit its heartbeat.
pub fn for_heartbeat(mut findings: Vec<Finding>) -> Vec<Finding> {
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    findings.truncate(FINDINGS_REPORTED_MAX);
    for text in findings.iter_mut().flat_map(|f| [&mut f.subject, &mut f.sentence, &mut f.remedy]) {
        if text.len() > FINDING_TEXT_BYTES_MAX {
            let end = (0..FINDING_TEXT_BYTES_MAX).rfind(|at| text.is_char_boundary(*at));
            text.replace_range(end.unwrap_or_default().., "…");
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_heartbeat_takes_the_worst_findings_with_limited_texts() {
        let long = Finding::new("tables", "long", "ä".repeat(10_000));
        let mut all = vec![long.clone(); 100];
        all.push(long.critical());
        let sent = for_heartbeat(all);
        assert_eq!((sent.len(), sent[0].severity), (FINDINGS_REPORTED_MAX, Severity::Critical));
        assert_eq!(sent[0].sentence, "ä".repeat(FINDING_TEXT_BYTES_MAX / 2 - 1) + "…");
    }
}
