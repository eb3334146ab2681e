//! What other tasks know about the term in which this node is the writer.

use std::sync::Arc;

use quorate_core::report::{self, Report};
use quorate_core::{Lsn, Term, TimelineId};
use quorate_replication::Commits;
use tokio::sync::watch;

/// The writer's state that WAL tunnels and sessions need during its term.
#[derive(Debug, Clone)]
pub struct Reigning {
    /// The term.
    pub term: Term,
    /// The timeline history that standbys must match.
    pub lineage: Lineage,
    /// Turns true when this node stops being the writer. Tunnels then end.
    pub closed: watch::Receiver<bool>,
    /// The commits of the term, for fresh reads.
    pub commits: Option<Arc<Commits>>,
}

/// The timeline history of a writer. The WAL of its standbys must be part of it (R4).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lineage {
    /// The term.
    pub term: Term,
    /// The timeline it writes.
    pub timeline: TimelineId,
    /// Where each ancestor ended, oldest first.
    pub forks: Vec<(TimelineId, Lsn)>,
}

impl Lineage {
    /// The timeline and all its ancestors.
    pub fn timelines(&self) -> Vec<TimelineId> {
        self.forks.iter().map(|(timeline, _)| *timeline).chain([self.timeline]).collect()
    }

    /// Where the timeline begins.
    pub fn start(&self) -> Lsn {
        self.forks.last().map_or(Lsn(0), |(_, fork)| *fork)
    }

    /// Whether a standby whose WAL ends here may attach.
    ///
    /// # Errors
    /// The position at which its WAL left this history.
    pub fn admits(&self, end: &Report) -> Result<(), Lsn> {
        #[cfg(feature = "sabotage")]
        if crate::shared::sabotage::is("lineage") {
            return Ok(());
        }
        report::on_history(end, self.timeline, &self.forks)
    }
}
