//! The messages of a warming stream. The standby answers each part when it has read the blocks.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Extents in one part. At the routine rate, a standby needs at most 4 s for them.
pub(super) const PART_EXTENTS: usize = 64;
/// More than three times the longest part.
pub(super) const MESSAGE_BYTES_MAX: usize = 16 * 1024;
/// How long either side waits for the next message.
pub(super) const MESSAGE_WAIT: Duration = Duration::from_secs(60);

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Part {
    pub(super) urgency: Urgency,
    pub(super) extents: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Urgency {
    Routine,
    Switchover,
}

/// The sums of all parts so far.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Progress {
    pub(super) bytes: u64,
    pub(super) bytes_from_disk: u64,
    /// Whether further blocks would displace the earlier ones, which are used more.
    pub(super) is_full: bool,
}
