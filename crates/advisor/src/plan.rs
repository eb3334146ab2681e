//! `quorate plan`: calculates nodes, roles and commit timing from requirements.
//!
//! A plan is only arithmetic: it measures nothing and contacts no node. Every result has a sentence
//! that explains it. The plan lists its assumptions, and what it cannot promise.

use std::fmt;
use std::time::Duration;

use quorate_core::NodeId;
use quorate_core::document::Document;
use serde::{Serialize, Serializer};

mod caveats;
mod commit;
mod document;
mod placement;
pub mod quorum;
mod reads;
mod recovery;
mod request;
mod round_trips;

pub use commit::{CommitCost, Commits};
pub use placement::Votes;
pub use reads::ReadCapacity;
pub use recovery::{Recoveries, Recovery};
pub use request::{Domain, Loss, Reads, Request};

/// A requirement that is impossible or contradicts another one, and what to change.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{problem}. {change}")]
pub struct Contradiction {
    /// The problem.
    pub problem: String,
    /// The changes that would solve it.
    pub change: String,
}

impl Contradiction {
    fn new(problem: impl Into<String>, change: impl Into<String>) -> Self {
        Self { problem: problem.into(), change: change.into() }
    }
}

/// The purpose of a planned node. In the plan's cluster document, `Reporting` and `Dr` nodes have
/// the role `read`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Purpose {
    /// May become the writer, and counts for commits. Answers reads while it is a standby.
    Ha,
    /// Only answers reads.
    Read,
    /// Only answers reports.
    Reporting,
    /// A distant copy, for the loss of all others.
    Dr,
    /// Votes, and holds no data.
    Witness,
}

impl Purpose {
    /// Whether it holds a database.
    pub fn has_data(self) -> bool {
        self != Self::Witness
    }
}

impl fmt::Display for Purpose {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ha => "ha",
            Self::Read => "read",
            Self::Reporting => "reporting",
            Self::Dr => "dr",
            Self::Witness => "witness",
        })
    }
}

/// One node of the plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PlannedNode {
    /// Its name.
    pub name: NodeId,
    /// Its purpose.
    pub purpose: Purpose,
    /// Its region.
    pub region: String,
    /// The value for `zone` in its `quorate.toml`.
    pub zone: String,
}

/// A plan.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Plan {
    /// The nodes, in the order in which you create them.
    pub nodes: Vec<PlannedNode>,
    /// Capacity for reads.
    pub reads: ReadCapacity,
    /// Commit timing, and its costs.
    pub commits: Commits,
    /// Voters.
    pub votes: Votes,
    /// Pauses of writes after failures.
    pub recovery: Recoveries,
    /// Guarantees that the plan cannot give.
    pub cannot: Vec<String>,
    /// Assumptions about requirements that were not given.
    pub assumed: Vec<String>,
    /// The cluster document for this plan.
    pub document: Document,
}

/// Makes a plan.
///
/// # Errors
/// If a requirement is impossible, or contradicts another one.
pub fn plan(request: &Request) -> Result<Plan, Contradiction> {
    let mut needs = request::Needs::resolve(request)?;
    let mut layout = placement::Layout::copies(&needs)?;
    let rule = commit::choose(&mut needs, &layout)?;
    let reads = reads::place(&needs, &mut layout)?;
    placement::disaster_copies(&needs, &mut layout);
    let votes = placement::votes(&needs, &mut layout)?;
    let commits = commit::cost(&needs, &layout, rule)?;
    let recovery = recovery::all(&needs, &layout, commits.timing)?;
    let cannot = caveats::cannot(&needs, &layout, &commits, &recovery.faults);
    let document = document::of(&needs, &layout, &commits);
    let assumed = needs.assumed;
    let nodes = layout.nodes;
    Ok(Plan { nodes, reads, commits, votes, recovery, cannot, assumed, document })
}

/// Serializes a duration as milliseconds.
fn as_ms<S: Serializer>(duration: &Duration, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_f64(duration.as_secs_f64() * 1000.0)
}

/// A count and its noun: `1 replica`, `3 copies`.
fn many(count: usize, noun: &str) -> String {
    match (count, noun) {
        (1, noun) => format!("1 {noun}"),
        (count, "copy") => format!("{count} copies"),
        (count, noun) => format!("{count} {noun}s"),
    }
}

/// A duration for people: `0.4 ms`, `85 ms`, `2.1 s`.
pub fn time_words(duration: Duration) -> String {
    let ms = duration.as_secs_f64() * 1000.0;
    match ms {
        ms if ms >= 1000.0 => format!("{} s", one_place(ms / 1000.0)),
        ms if ms >= 10.0 => format!("{ms:.0} ms"),
        ms => format!("{} ms", one_place(ms)),
    }
}

/// Bytes for people, in powers of 1024 as PostgreSQL has them.
pub fn byte_words(bytes: u64) -> String {
    const UNITS: [(u64, &str); 3] = [(1 << 30, "GB"), (1 << 20, "MB"), (1 << 10, "kB")];
    match UNITS.iter().find(|(size, _)| bytes >= *size) {
        Some((size, unit)) => format!("{} {unit}", one_place(bytes as f64 / *size as f64)),
        None => format!("{bytes} B"),
    }
}

fn one_place(value: f64) -> String {
    let text = format!("{value:.1}");
    text.strip_suffix(".0").unwrap_or(&text).to_owned()
}
