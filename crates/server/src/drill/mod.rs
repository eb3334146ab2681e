//! Drills: rehearsed failures on a running cluster.
//!
//! ```text
//! plan (pure: is the drill possible, which steps) ─▶ conduct (on a node that the failure spares)
//!        ├─ record the drill in consensus, so that only one runs at a time
//!        ├─ canary: the drill's clients, at every gateway, with their own schema
//!        ├─ steps of the plan: nodes cause their own failures
//!        ├─ restore everything, also after an error
//!        └─ compare the clients' answers with the table, judge and record the result
//! ```
//!
//! Each node ends its own failure in time, even if the conducting node dies. The drill `restore`
//! causes no failure, and has its own course in [`restore`].

mod canary;
pub mod conductor;
pub mod encryption;
pub mod faults;
pub mod page;
pub mod plan;
pub mod restore;
mod run;
mod watch;

use std::time::Duration;

use quorate_core::drill::Record;
use quorate_core::state::Event;
use serde::{Deserialize, Serialize};

/// Longest failure: the node then ends it by itself.
pub const FAULT_MAX: Duration = Duration::from_secs(60);
/// Default of the longest time to restore everything.
pub const WAIT: Duration = Duration::from_secs(300);
/// Greatest allowed value for that time.
pub const WAIT_MAX: Duration = Duration::from_secs(3600);
/// Longest drill: it can wait for the cluster during its steps, and again while it restores
/// everything.
pub fn lasts(wait: Duration) -> Duration {
    wait * 2 + FAULT_MAX * 2
}

/// Width of a column of [`Report::rate`].
pub const COLUMN: Duration = Duration::from_millis(100);
/// Most columns of the chart. A longer drill is cut off.
pub const COLUMNS_MAX: usize = 3000;

/// A line of a drill's progress.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Line {
    /// Milliseconds since the drill's clients started.
    pub ms: u64,
    /// The step or observation.
    pub text: String,
    /// Whether the report's chart marks it.
    pub marked: bool,
}

/// The clients' answers in a [`COLUMN`] of time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Column {
    /// Writes acknowledged.
    pub written: u32,
    /// Errors of any kind.
    pub errors: u32,
}

/// The report on a finished drill.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Report {
    /// The result, as recorded in the cluster's state.
    pub record: Record,
    /// ID of the cluster.
    pub cluster: String,
    /// The purpose of the drill.
    pub intent: String,
    /// The planned steps, in the fault language.
    pub steps: Vec<String>,
    /// The actual steps and observations.
    pub course: Vec<Line>,
    /// Start of the failure, in milliseconds since the drill's clients started.
    pub hurt_ms: Option<u64>,
    /// The clients' answers over time.
    pub rate: Vec<Column>,
    /// The cluster's events during the drill.
    pub events: Vec<Event>,
}

/// A drill's progress, as reported by the conducting node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Progress {
    /// The number of the drill under way, or of the last one.
    pub id: u64,
    /// The steps and observations so far.
    pub course: Vec<Line>,
    /// The report, once the drill has ended.
    pub report: Option<Box<Report>>,
}
