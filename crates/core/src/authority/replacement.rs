//! A restore in place: an operator replaces the cluster's database with a restored one (rule R17).
//!
//! ```text
//! Replace ─▶ election with one candidate ─▶ its node installs the restored data and reports
//!         ─▶ grant, promotion, marker as always ─▶ the other nodes copy the database anew
//! ```
//!
//! The restored data is on a timeline above all earlier ones. So one comparison separates the new
//! history from the old one, and no WAL of the old history can win an election again.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Authority, Phase, Refusal};
use crate::report::Report;
use crate::{NodeId, Policy, Rule, Term, TimelineId};

/// The last restore in place.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct Replacement {
    /// The node that has the restored data.
    pub node: NodeId,
    /// The term that the replacement began.
    pub term: Term,
    /// The timeline of the restored data. Data on an earlier timeline is given up.
    pub timeline: TimelineId,
    /// Bytes of WAL that are given up, as far as known.
    pub lost_bytes: u64,
}

impl Authority {
    /// Begins a term in which only the restored data on `node` can become the writer's.
    ///
    /// Commits then need only this node, until standbys have copied its database.
    pub fn replace(
        &mut self,
        node: NodeId,
        timeline: TimelineId,
        lost_bytes: u64,
    ) -> Result<(), Refusal> {
        if timeline <= self.timeline_max {
            return Err(format!(
                "the cluster has reached timeline {} since the restore to timeline {timeline} \
                 began: restore again",
                self.timeline_max
            ));
        }
        let term = self.term.next();
        let generation = self.rule().map_or(1, |rule| rule.generation + 1);
        *self = Self {
            term,
            phase: Phase::Electing,
            writer: self.writer,
            version: self
                .version
                .map(|version| crate::upgrade::Version { lsn: crate::Lsn(0), ..version }),
            rules: vec![Rule { generation, cohort: [node].into(), policy: Policy::Copies(1) }],
            rule_term: term,
            reigns: std::mem::take(&mut self.reigns),
            timeline_max: timeline,
            replacement: Some(Replacement { node, term, timeline, lost_bytes }),
            ..Self::default()
        };
        Ok(())
    }

    /// The replacement, until its node has been elected.
    pub fn pending_replacement(&self) -> Option<&Replacement> {
        let is_granted = |r: &Replacement| self.reigns.last().is_some_and(|l| l.term >= r.term);
        self.replacement.as_ref().filter(|replacement| !is_granted(replacement))
    }

    /// Whether a report is about data that a replacement has given up.
    pub(super) fn is_given_up(&self, report: &Report) -> bool {
        self.replacement.is_some_and(|replacement| report.timeline < replacement.timeline)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::Lsn;

    fn node(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    fn report(authority: &Authority, timeline: u32, lsn: u64) -> Report {
        let (term, timeline) = (authority.term, TimelineId(timeline));
        Report { term, timeline, lsn: Lsn(lsn), forks: Vec::new() }
    }

    /// n1 serves on timeline 2, and commits need two of three nodes.
    fn serving() -> Authority {
        let cohort = ["n1", "n2", "n3"].map(node).into();
        let rules = vec![Rule { generation: 1, cohort, policy: Policy::Copies(2) }];
        let (term, timeline_max) = (Term(1), TimelineId(1));
        let mut authority = Authority { term, rules, timeline_max, ..Authority::default() };
        let reports = ["n1", "n2"].map(|n| (node(n), report(&authority, 1, 100))).into();
        authority.grant(term, node("n1"), &reports, 0).unwrap();
        authority.opened(term, Lsn(100), 7).unwrap();
        authority
    }

    #[test]
    fn only_the_restored_data_is_elected() {
        let mut authority = serving();
        authority.replace(node("n2"), TimelineId(12), 400).unwrap();
        let term = authority.term;
        assert_eq!((term, authority.phase), (Term(2), Phase::Electing));
        let old = |n| (node(n), report(&authority, 2, 900));
        let mut reports = BTreeMap::from(["n1", "n2", "n3"].map(old));
        for name in ["n1", "n2", "n3"] {
            assert!(authority.clone().grant(term, node(name), &reports, 0).is_err(), "{name}");
        }
        reports.insert(node("n2"), report(&authority, 12, 500));
        assert!(authority.clone().grant(term, node("n1"), &reports, 0).is_err());
        assert!(authority.pending_replacement().is_some());
        authority.grant(term, node("n2"), &reports, 0).unwrap();
        assert_eq!(authority.pending_replacement(), None);
        let reign = authority.reign().unwrap();
        assert_eq!((reign.timeline, reign.lost_bytes), (TimelineId(13), 400));
        // Sessions of the former term learn that their writes may be gone.
        assert_eq!(authority.last_loss(), Some(term));
        assert_eq!(authority.ends(), [(Term(1), Lsn(100))]);
    }

    #[test]
    fn the_old_history_stays_given_up_in_later_elections() {
        let mut authority = serving();
        authority.replace(node("n2"), TimelineId(12), 0).unwrap();
        let reports = [(node("n2"), report(&authority, 12, 500))].into();
        authority.grant(Term(2), node("n2"), &reports, 0).unwrap();
        authority.begin_election(Term(2), None, false).unwrap();
        // Somebody has put the old directory back.
        let reports = [(node("n2"), report(&authority, 2, 900))].into();
        assert!(authority.grant(Term(3), node("n2"), &reports, 0).is_err());
    }

    #[test]
    fn a_timeline_that_the_cluster_has_used_is_refused() {
        let mut authority = serving();
        let refused = authority.replace(node("n2"), TimelineId(2), 0).unwrap_err();
        assert!(refused.ends_with("restore again"), "{refused}");
        assert_eq!(authority, serving());
    }
}
