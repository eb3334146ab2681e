//! WAL that another cluster or server wrote, and that this cluster continues (rule R21).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Authority;
use crate::report::{Report, shared};
use crate::{Lsn, Rule, Term, TimelineId};

/// The WAL with which a cluster took the lead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct Inheritance {
    /// No writer of that WAL had a later term.
    pub term: Term,
    /// The timeline of its last byte.
    pub timeline: TimelineId,
    /// Its end.
    pub end: Lsn,
}

impl Authority {
    /// Begins a term without a writer or a commit rule. It lasts while the cluster does not lead.
    pub(crate) fn abdicate(&mut self) {
        let (term, timeline_max) = (self.term.next(), self.timeline_max);
        *self = Self { term, timeline_max, ..Self::default() };
    }

    /// Begins an election that only a node with all of this WAL can win. Its timeline will be above
    /// `timeline_max`.
    pub(crate) fn inherit(&mut self, wal: Inheritance, timeline_max: TimelineId, rule: Rule) {
        let before = self.term.max(wal.term);
        *self = Self {
            term: before.next(),
            rules: vec![rule],
            rule_term: before.next(),
            timeline_max: self.timeline_max.max(timeline_max),
            inherited: Some(Inheritance { term: before, ..wal }),
            ..Self::default()
        };
    }

    /// Whether a report lacks inherited WAL, or is about another history.
    pub(super) fn lacks_inheritance(&self, report: &Report) -> bool {
        let Some(wal) = self.inherited else { return false };
        let owner = report.owner();
        let is_own = self.reigns.iter().any(|reign| reign.timeline == owner);
        // An archive may have brought a later timeline since the operator's command.
        let shared = shared(wal.timeline, owner, &report.forks).min(report.lsn);
        !is_own && wal.end.bytes_since(shared) > self.allow_loss.unwrap_or(0)
    }
}
