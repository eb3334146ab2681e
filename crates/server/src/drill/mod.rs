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

use quorate_api::drills::{Column, Line, Progress, Report, WAIT, WAIT_MAX};

/// Longest failure: the node then ends it by itself.
pub const FAULT_MAX: Duration = Duration::from_secs(60);
/// Longest drill: it can wait for the cluster during its steps, and again while it restores
/// everything.
pub fn lasts(wait: Duration) -> Duration {
    wait * 2 + FAULT_MAX * 2
}

/// Width of a column of [`Report::rate`].
pub const COLUMN: Duration = Duration::from_millis(100);
/// Most columns of the chart. A longer drill is cut off.
pub const COLUMNS_MAX: usize = 3000;
