//! The problems of a region.

use std::time::Duration;

use super::Rule;
use crate::human_readable::seconds;
use crate::limits::{REGION_CLOCK_SKEW_MS, REGION_LAG_MS};
use crate::region::{RegionStage, RegionSummary, stream_words};

/// A problem of a region: a warning of `quorate status` at once, and an alert if it lasts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegionProblem {
    /// The alert's rule.
    pub rule: Rule,
    /// A peer, or the kind of problem.
    pub subject: String,
    /// The problem, as one sentence.
    pub sentence: String,
}

impl RegionProblem {
    /// The sentence of the only critical problem.
    pub const REMOVED: &str =
        "the other regions have removed this region, so it rejects writes to the exchanged tables";
}

impl RegionSummary {
    /// All present problems.
    pub fn problems(&self) -> Vec<RegionProblem> {
        let mut problems = Vec::new();
        let mut add = |rule, subject: &str, sentence| {
            problems.push(RegionProblem { rule, subject: subject.to_owned(), sentence });
        };
        if self.stage == RegionStage::Removed {
            add(Rule::RegionAttention, "removed", RegionProblem::REMOVED.to_owned());
        }
        if let Some(problem) = &self.problem {
            add(Rule::RegionAttention, "task", format!("region {} {problem}", self.name));
        }
        for (name, peer) in &self.peers {
            if peer.lag_ms.map_or(peer.problem.is_some(), |ms| ms > REGION_LAG_MS) {
                add(Rule::RegionLag, name, stream_words(name, peer));
            }
            let skew = peer.clock_ahead_ms.filter(|ms| ms.unsigned_abs() > REGION_CLOCK_SKEW_MS);
            if let Some(ms) = skew {
                let (offset, side) = (
                    seconds(Duration::from_millis(ms.unsigned_abs())),
                    if ms > 0 { "ahead of" } else { "behind" },
                );
                let sentence =
                    format!("the clock of region {name} is {offset} {side} this region's");
                add(Rule::RegionClock, name, sentence);
            }
        }
        for (subject, count, what, command) in [
            ("conflicts", self.conflicts_open, "open conflicts", "conflicts --open"),
            ("parked", self.parked, "parked rows", "conflicts"),
            ("foreign-keys", self.orphans, "rows that violate a foreign key", "status"),
            ("rules", self.rules_refused, "table rules that are not in force", "status"),
        ] {
            if count > 0 {
                let sentence = format!("{what}: {count} (`quorate region {command}`)");
                add(Rule::RegionAttention, subject, sentence);
            }
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::region::{RegionReport, with_peer};

    fn problems(summary: &RegionSummary) -> Vec<String> {
        let words = |p: RegionProblem| format!("{}/{}: {}", p.rule, p.subject, p.sentence);
        summary.problems().into_iter().map(words).collect()
    }

    #[test]
    fn problems_of_a_stream_name_the_peer_and_the_cause() {
        assert_eq!(
            problems(&with_peer(|peer| peer.lag_ms = Some(61_000))),
            ["region-lag/eu: replication lag from region eu is 61 s"]
        );
        assert_eq!(
            problems(&with_peer(|p| (p.lag_ms, p.problem) = (None, Some("no route".to_owned())))),
            ["region-lag/eu: no heartbeat has arrived from region eu, and the stream is stopped: \
              no route"]
        );
        assert!(with_peer(|peer| peer.clock_ahead_ms = Some(500)).problems().is_empty());
        assert_eq!(
            problems(&with_peer(|peer| peer.clock_ahead_ms = Some(-2000))),
            ["region-clock/eu: the clock of region eu is 2 s behind this region's"]
        );
    }

    #[test]
    fn each_kind_of_problem_has_its_own_alert() {
        let summary = RegionSummary::of(RegionReport {
            stage: RegionStage::Removed,
            problem: Some("cannot count conflicts".to_owned()),
            refused: [("public.t".to_owned(), "no primary key".to_owned())].into(),
            conflicts_open: 1,
            parked: 2,
            orphans: [("a".to_owned(), 3), ("b".to_owned(), 4)].into(),
            ..RegionReport::default()
        });
        let subjects: Vec<_> = summary.problems().into_iter().map(|p| p.subject).collect();
        assert_eq!(subjects, ["removed", "task", "conflicts", "parked", "foreign-keys", "rules"]);
        assert_eq!(summary.orphans, 7);
    }
}
