//! The guard against a consensus store that is older than the data.

use super::Authority;
use crate::{Lsn, Term, TimelineId};

impl Authority {
    /// Whether the row in `quorate.term` shows a writer that this store has missed. `ancestors` are
    /// those of the present term's timeline.
    ///
    /// A later term alone proves nothing, because a restored dump brings another cluster's row. It
    /// must also name a timeline of this data that the store would remember, had it granted it.
    pub fn is_older_than(
        &self,
        (term, timeline): (Term, TimelineId),
        ancestors: &[(TimelineId, Lsn)],
    ) -> bool {
        let earlier = || self.reigns.iter().filter(|reign| reign.term < self.term);
        term > self.term
            && ancestors.iter().any(|(ancestor, _)| *ancestor == timeline)
            && earlier().all(|reign| reign.timeline != timeline)
            && earlier().next().is_none_or(|oldest| oldest.timeline < timeline)
    }
}
