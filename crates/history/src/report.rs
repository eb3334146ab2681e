//! The result of a check: anomalies by name, whether the promise permits them, and examples.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::limits::EXAMPLES_MAX;
use crate::operation::Tally;

/// An anomaly in a history. The names of isolation anomalies are those of Adya and of Elle. One
/// with `RealTime` also involves the order in which transactions ended and began.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Anomaly {
    /// Two transactions overwrote each other's writes.
    #[serde(rename = "G0")]
    G0,
    /// A transaction read a write that was rolled back.
    #[serde(rename = "G1a")]
    G1a,
    /// A transaction read an intermediate write, which the same transaction later replaced.
    #[serde(rename = "G1b")]
    G1b,
    /// Transactions saw or overwrote each other's writes in a cycle.
    #[serde(rename = "G1c")]
    G1c,
    /// A cycle in which one transaction missed another one's write: a lost update, or a torn
    /// snapshot.
    #[serde(rename = "G-single")]
    GSingle,
    /// A cycle with several missed writes, no two in a row.
    #[serde(rename = "G-nonadjacent")]
    GNonadjacent,
    /// A cycle with missed writes in a row: write skew.
    #[serde(rename = "G2-item")]
    G2Item,
    /// [`Anomaly::G0`] in real time.
    #[serde(rename = "G0-realtime")]
    G0RealTime,
    /// [`Anomaly::G1c`] in real time.
    #[serde(rename = "G1c-realtime")]
    G1cRealTime,
    /// [`Anomaly::GSingle`] in real time.
    #[serde(rename = "G-single-realtime")]
    GSingleRealTime,
    /// [`Anomaly::GNonadjacent`] in real time.
    #[serde(rename = "G-nonadjacent-realtime")]
    GNonadjacentRealTime,
    /// [`Anomaly::G2Item`] in real time.
    #[serde(rename = "G2-item-realtime")]
    G2ItemRealTime,
    /// Two servers showed two independent commits in different orders.
    LongFork,
    /// A transaction did not see its own writes, or a list changed between two of its reads
    /// although its level forbids that.
    Internal,
    /// No order of a list's elements explains all reads.
    IncompatibleOrder,
    /// One write exists twice.
    Duplicate,
    /// A value exists that nobody wrote.
    FromNowhere,
    /// An acknowledged write is missing.
    Lost,
    /// A write that certainly failed exists.
    FailedYetPresent,
    /// A read missed a write that it had to show.
    StaleRead,
    /// A read showed older data than an earlier read.
    NonMonotonicRead,
    /// No order of the operations explains the values that were read.
    NotLinearizable,
    /// The sum of all balances changed, although money only moves.
    WrongSum,
    /// A balance is below zero.
    NegativeBalance,
    /// A count or balance is outside the range that the operations allow.
    WrongCount,
    /// A COMMIT got a false answer.
    WrongAnswer,
    /// The history is not sufficient for a verdict.
    Inconclusive,
}

/// The occurrences of one anomaly.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Found {
    /// The number of occurrences.
    pub count: usize,
    /// Descriptions of some of them.
    pub examples: Vec<Example>,
}

/// One occurrence of an anomaly.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Example {
    /// Its operations, by their indexes in the history.
    pub operations: Vec<usize>,
    /// A description of the anomaly.
    pub words: String,
}

/// The verdict on a history.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Report {
    /// Numbers of operations by outcome.
    pub tally: Tally,
    /// Anomalies that the promise forbids.
    pub broken: BTreeMap<Anomaly, Found>,
    /// Anomalies that the promise permits.
    pub permitted: BTreeMap<Anomaly, Found>,
}

impl Anomaly {
    /// Its name.
    pub fn name(self) -> &'static str {
        match self {
            Anomaly::G0 => "G0",
            Anomaly::G1a => "G1a",
            Anomaly::G1b => "G1b",
            Anomaly::G1c => "G1c",
            Anomaly::GSingle => "G-single",
            Anomaly::GNonadjacent => "G-nonadjacent",
            Anomaly::G2Item => "G2-item",
            Anomaly::G0RealTime => "G0-realtime",
            Anomaly::G1cRealTime => "G1c-realtime",
            Anomaly::GSingleRealTime => "G-single-realtime",
            Anomaly::GNonadjacentRealTime => "G-nonadjacent-realtime",
            Anomaly::G2ItemRealTime => "G2-item-realtime",
            Anomaly::LongFork => "long-fork",
            Anomaly::Internal => "internal",
            Anomaly::IncompatibleOrder => "incompatible-order",
            Anomaly::Duplicate => "duplicate",
            Anomaly::FromNowhere => "from-nowhere",
            Anomaly::Lost => "lost",
            Anomaly::FailedYetPresent => "failed-yet-present",
            Anomaly::StaleRead => "stale-read",
            Anomaly::NonMonotonicRead => "non-monotonic-read",
            Anomaly::NotLinearizable => "not-linearizable",
            Anomaly::WrongSum => "wrong-sum",
            Anomaly::NegativeBalance => "negative-balance",
            Anomaly::WrongCount => "wrong-count",
            Anomaly::WrongAnswer => "wrong-answer",
            Anomaly::Inconclusive => "inconclusive",
        }
    }
}

impl Report {
    /// Creates a report without anomalies. If no operation took effect, the report is inconclusive,
    /// which is no success.
    pub fn of(tally: Tally) -> Self {
        let mut report = Self { tally, ..Self::default() };
        if tally.ok == 0 {
            report.inconclusive("no operation took effect".to_owned());
        }
        report
    }

    /// Adds an anomaly that the promise forbids.
    pub fn broken(&mut self, anomaly: Anomaly, operations: Vec<usize>, words: String) {
        add(&mut self.broken, anomaly, operations, words);
    }

    /// Adds an anomaly that the promise permits.
    pub fn permitted(&mut self, anomaly: Anomaly, operations: Vec<usize>, words: String) {
        add(&mut self.permitted, anomaly, operations, words);
    }

    /// Adds an anomaly that the promise permits or forbids.
    pub fn add(&mut self, permits: bool, anomaly: Anomaly, operations: Vec<usize>, words: String) {
        add(
            if permits { &mut self.permitted } else { &mut self.broken },
            anomaly,
            operations,
            words,
        );
    }

    /// Adds the reason why there can be no verdict.
    pub fn inconclusive(&mut self, words: String) {
        self.broken(Anomaly::Inconclusive, Vec::new(), words);
    }

    /// Whether the check found no violation of the promise.
    pub fn is_good(&self) -> bool {
        self.broken.is_empty()
    }

    /// The names of the forbidden anomalies.
    pub fn names(&self) -> Vec<&'static str> {
        self.broken.keys().map(|a| a.name()).collect()
    }
}

fn add(to: &mut BTreeMap<Anomaly, Found>, anomaly: Anomaly, operations: Vec<usize>, words: String) {
    let found = to.entry(anomaly).or_default();
    found.count += 1;
    if found.examples.len() < EXAMPLES_MAX {
        found.examples.push(Example { operations, words });
    }
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.tally)?;
        for (title, all) in [("BROKEN", &self.broken), ("permitted", &self.permitted)] {
            for (anomaly, found) in all {
                writeln!(f, "{title}: {anomaly}, {} times", found.count)?;
                for example in &found.examples {
                    writeln!(f, "  {}", example.words.replace('\n', "\n  "))?;
                }
            }
        }
        Ok(())
    }
}
