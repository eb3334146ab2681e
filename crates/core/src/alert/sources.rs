//! Whether the coordinator could still see the cause of an alert.
//!
//! A finding also disappears when its node falls silent, or when a new writer has not run its checks
//! yet. That is no evidence that the problem is gone, so the alert goes on firing.

use std::collections::BTreeMap;

use super::{Key, Rule};
use crate::archive_id::ArchiveId;
use crate::coordinator::ClusterView;
use crate::limits::FINDINGS_SETTLE;
use crate::observed::recent;
use crate::status::{Doing, WriterStatus};
use crate::{Moment, NodeId, Term, observed};

/// Since when each source of findings has reported without a break.
#[derive(Debug, Clone, Default)]
pub(super) struct Sources {
    nodes: BTreeMap<NodeId, Moment>,
    writer: Option<(Term, Moment)>,
}

impl Sources {
    pub(super) fn look(&mut self, view: &ClusterView<'_>) {
        let reports = |node: &NodeId| {
            let status = recent(view, *node);
            status.is_some_and(|it| it.doing != Doing::Starting && it.stalled_for().is_none())
        };
        let since = |node: NodeId| (node, self.nodes.get(&node).copied().unwrap_or(view.now));
        self.nodes = view.state.nodes.keys().copied().filter(reports).map(since).collect();
        self.writer = serving(view).map(|report| {
            let same = self.writer.filter(|(term, _)| *term == report.term);
            same.unwrap_or((report.term, view.now))
        });
    }

    /// Whether the finding of this alert would exist now, if its cause did.
    pub(super) fn can_see(&self, view: &ClusterView<'_>, key: &Key) -> bool {
        let about = key.subject.split('/').next().and_then(|name| NodeId::new(name).ok());
        let node = about.filter(|node| view.state.nodes.contains_key(node));
        let node_reports = node.is_none_or(|node| self.nodes.contains_key(&node));
        // A cluster that follows has no writer, and none of a writer's problems.
        let follows = !view.state.lead.leads();
        let id = ArchiveId::of_subject(&key.subject);
        let uses_archive = !follows && view.state.document().archive.place(id).is_some();
        let has_settled = |since: Moment| view.now.since(since) >= FINDINGS_SETTLE;
        match key.rule {
            // These follow from the replicated state, or from silence itself.
            Rule::WriterDown
            | Rule::FailoverHappened
            | Rule::NoMajority
            | Rule::TwoWriters
            | Rule::NodeDown
            | Rule::NodeCopied
            | Rule::EvenVoters
            | Rule::AutomationPaused
            | Rule::VersionSkew
            | Rule::SlotGap
            | Rule::ValidationFailed
            | Rule::RestoreFailed => true,
            Rule::ArchiveBehind if uses_archive => {
                let archived = serving(view).and_then(|report| report.archive(id).archived);
                archived.is_some_and(|it| it.end.0 > 0 && it.error.is_none())
            }
            Rule::BackupMissing => {
                !uses_archive
                    || serving(view).is_some_and(|report| report.archive(id).coverage.is_some())
            }
            Rule::Disk
            | Rule::CertificateExpiry
            | Rule::Clock
            | Rule::PageDamaged
            | Rule::ArchiveBehind => node_reports,
            Rule::ReplicationBroken | Rule::LagOverContract => {
                node_reports && (follows || self.writer.is_some())
            }
            Rule::CommitsWait
            | Rule::ClusterDegraded
            | Rule::WritesStopped
            | Rule::SlotOverBudget
            | Rule::SlotNearBudget
            | Rule::SlotUnknown
            | Rule::ArchiveConflict
            | Rule::Wraparound => follows || self.writer.is_some(),
            // Many of these findings need a problem that has lasted for a while.
            Rule::RegionLag | Rule::RegionClock | Rule::RegionAttention | Rule::Attention => {
                match node {
                    Some(node) => self.nodes.get(&node).copied().is_some_and(has_settled),
                    None => follows || self.writer.is_some_and(|(_, since)| has_settled(since)),
                }
            }
        }
    }
}

/// The report of the writer that serves clients. A late heartbeat is no break.
fn serving<'a>(view: &'a ClusterView<'_>) -> Option<&'a WriterStatus> {
    let report = recent(view, observed::writer(view, true)?)?.writer.as_ref()?;
    (report.serving && report.term == view.state.authority.term).then_some(report)
}
