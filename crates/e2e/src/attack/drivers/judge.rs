//! Compares what a driver reported with the rows that exist. Pure.

use std::collections::BTreeMap;

use quorate_history::{Outcome, Tally};

use super::protocol::Action;

/// One attempt to write. A retry has the same ID.
#[derive(Debug, Clone, Copy)]
pub(super) struct Attempt {
    pub(super) id: i64,
    pub(super) action: Action,
    pub(super) outcome: Outcome,
}

/// How the rows of a write contradict the driver's report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Violation {
    /// It was reported as committed, and has no rows.
    Lost,
    /// One of its rows exists more than once.
    Duplicate,
    /// Only some of its rows exist.
    Partial,
    /// A row exists although its transaction or savepoint was reported as rolled back.
    NotRolledBack,
    /// No write had this ID.
    NeverWritten,
}

impl Violation {
    /// Its name in a verdict.
    pub fn name(self) -> &'static str {
        match self {
            Violation::Lost => "lost",
            Violation::Duplicate => "duplicate",
            Violation::Partial => "partial",
            Violation::NotRolledBack => "not rolled back",
            Violation::NeverWritten => "never written",
        }
    }
}

/// The result of the comparison.
#[derive(Debug, Default)]
pub struct Judgement {
    /// The outcomes of all attempts.
    pub tally: Tally,
    /// The wrong writes, by ID.
    pub violations: BTreeMap<i64, Violation>,
}

/// Judges attempts by the final rows, each an ID and a part.
pub(super) fn judge(attempts: &[Attempt], rows: &[(i64, i64)]) -> Judgement {
    let mut judgement = Judgement::default();
    let mut writes: BTreeMap<i64, Attempt> = BTreeMap::new();
    for attempt in attempts {
        match attempt.outcome {
            Outcome::Ok => judgement.tally.ok += 1,
            Outcome::Failed => judgement.tally.failed += 1,
            Outcome::Unknown => judgement.tally.unknown += 1,
        }
        // A retry's failure proves nothing about an earlier attempt.
        let write = writes.entry(attempt.id).or_insert(*attempt);
        if attempt.outcome == Outcome::Ok || write.outcome == Outcome::Failed {
            write.outcome = attempt.outcome;
        }
    }
    let mut found: BTreeMap<i64, Vec<i64>> = BTreeMap::new();
    for (id, part) in rows {
        found.entry(*id).or_default().push(*part);
    }
    for (id, write) in writes {
        let parts = found.remove(&id).unwrap_or_default();
        judgement.violations.extend(violation(write, parts).map(|violation| (id, violation)));
    }
    judgement.violations.extend(found.into_keys().map(|id| (id, Violation::NeverWritten)));
    judgement
}

fn violation(write: Attempt, mut parts: Vec<i64>) -> Option<Violation> {
    let whole = write.action.parts();
    parts.sort_unstable();
    if parts.is_empty() {
        (write.outcome == Outcome::Ok).then_some(Violation::Lost)
    } else if write.outcome == Outcome::Failed || parts.iter().any(|part| !whole.contains(part)) {
        Some(Violation::NotRolledBack)
    } else if parts.windows(2).any(|pair| pair[0] == pair[1]) {
        Some(Violation::Duplicate)
    } else {
        (parts != whole).then_some(Violation::Partial)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Action::{Abandon, Keyed, Literal, Nested, Transaction};
    use Outcome::{Failed, Ok, Unknown};
    use Violation::{Duplicate, Lost, NeverWritten, NotRolledBack, Partial};

    fn check(action: Action, outcomes: &[Outcome], parts: &[i64]) -> Option<Violation> {
        let attempt = |outcome: &Outcome| Attempt { id: 7, action, outcome: *outcome };
        let attempts: Vec<_> = outcomes.iter().map(attempt).collect();
        let rows: Vec<_> = parts.iter().map(|part| (7, *part)).collect();
        judge(&attempts, &rows).violations.remove(&7)
    }

    #[test]
    fn a_committed_write_exists_exactly_once() {
        assert_eq!(check(Transaction, &[Ok], &[2, 1]), None);
        assert_eq!(check(Transaction, &[Ok], &[]), Some(Lost));
        assert_eq!(check(Transaction, &[Ok], &[2]), Some(Partial));
        assert_eq!(check(Transaction, &[Ok], &[1, 2, 1]), Some(Duplicate));
    }

    #[test]
    fn a_rollback_leaves_no_rows() {
        assert_eq!(check(Abandon, &[Failed], &[]), None);
        assert_eq!(check(Transaction, &[Failed], &[1, 2]), Some(NotRolledBack));
        assert_eq!(check(Nested, &[Ok], &[1, 2, 3]), Some(NotRolledBack));
    }

    #[test]
    fn an_unknown_write_exists_wholly_or_not_at_all() {
        assert_eq!(check(Nested, &[Unknown], &[]), None);
        assert_eq!(check(Nested, &[Unknown], &[1, 2]), None);
        assert_eq!(check(Nested, &[Unknown], &[1]), Some(Partial));
        assert_eq!(check(Literal, &[Unknown], &[1, 1]), Some(Duplicate));
    }

    #[test]
    fn only_a_successful_retry_settles_an_unknown_write() {
        assert_eq!(check(Keyed, &[Unknown, Ok], &[]), Some(Lost));
        assert_eq!(check(Keyed, &[Unknown, Failed], &[1]), None);
        assert_eq!(check(Keyed, &[Failed, Unknown], &[1]), None);
        assert_eq!(check(Keyed, &[Failed, Failed], &[1]), Some(NotRolledBack));
    }

    #[test]
    fn a_row_needs_a_write() {
        assert_eq!(check(Literal, &[], &[1]), Some(NeverWritten));
    }
}
