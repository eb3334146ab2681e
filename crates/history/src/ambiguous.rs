//! Checks COMMITs whose connection was lost: the answer that the client gets in the end must be
//! true.
//!
//! Each transaction writes a row with a unique id. The outcome `ok` means that the client was told
//! that it committed, and `failed` that it was rolled back. `unknown` means that the client got
//! SQLSTATE 08007 or no answer.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::operation::{History, Outcome};
use crate::report::{Anomaly, Report};

/// One operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// A transaction that writes this row.
    Transaction {
        /// Its row.
        id: i64,
        /// Whether the outcome is the answer to a COMMIT that was sent.
        at_commit: bool,
    },
    /// The ids of all rows, after everything else has ended.
    All(Vec<i64>),
}

/// Numbers of answers to COMMITs, by kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Answers {
    /// COMMITs that were sent.
    pub sent: usize,
    /// Reported as committed.
    pub committed: usize,
    /// Reported as rolled back.
    pub rolled_back: usize,
    /// Reported as unknown, or not answered.
    pub unknown: usize,
    /// Answered falsely.
    pub wrong: usize,
}

/// Checks a history.
pub fn check(history: &History<Action>) -> Report {
    let mut report = Report::of(history.tally());
    let Some(held) = held(history) else {
        report.inconclusive("there is no read after all other operations".to_owned());
        return report;
    };
    let mut tried = BTreeMap::new();
    for (index, operation) in history.operations.iter().enumerate() {
        let Action::Transaction { id, at_commit } = operation.action else { continue };
        if tried.insert(id, index).is_some() {
            report.inconclusive(format!("clients wrote {id} twice"));
        }
        let there = held.contains(&id);
        let words = match (operation.outcome, at_commit) {
            (Outcome::Ok, _) if !there => "as committed, but its row is missing",
            (Outcome::Failed, true) if there => "as rolled back at its COMMIT, but its row exists",
            (Outcome::Failed, false) if there => {
                "as rolled back before its COMMIT, but its row exists"
            }
            _ => continue,
        };
        let words = format!("the cluster reported transaction {id} {words} ({})", operation.note);
        report.broken(Anomaly::WrongAnswer, vec![index], words);
    }
    for id in held.iter().filter(|id| !tried.contains_key(id)) {
        report.broken(Anomaly::FromNowhere, Vec::new(), format!("nobody wrote row {id}"));
    }
    report
}

/// Counts the answers to COMMITs.
pub fn answers(history: &History<Action>) -> Answers {
    let held = held(history).unwrap_or_default();
    let mut answers = Answers::default();
    for operation in &history.operations {
        let Action::Transaction { id, at_commit: true } = operation.action else { continue };
        let there = held.contains(&id);
        answers.sent += 1;
        let (counter, wrong) = match operation.outcome {
            Outcome::Ok => (&mut answers.committed, !there),
            Outcome::Failed => (&mut answers.rolled_back, there),
            Outcome::Unknown => (&mut answers.unknown, false),
        };
        *counter += 1;
        answers.wrong += usize::from(wrong);
    }
    answers
}

fn held(history: &History<Action>) -> Option<BTreeSet<i64>> {
    history.done().find_map(|(_, operation)| match &operation.action {
        Action::All(rows) => Some(rows.iter().copied().collect()),
        Action::Transaction { .. } => None,
    })
}
