//! Limits between the groups of a sharded database.

use std::time::Duration;

/// Pause between two pulses of a node, and between two attempts to reach it.
pub(crate) const PULSE_EVERY: Duration = Duration::from_millis(400);
/// Silence after which a node counts as lost, and the sessions with it end.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(3);
/// Longest wait for a group to have a node that answers. A failover is shorter.
pub(crate) const GROUP_WAIT: Duration = Duration::from_secs(10);
/// Longest time for an answer, which may need consensus or an upload to the archive.
pub(crate) const ANSWER_WAIT: Duration = Duration::from_secs(20);
/// Longest time for a writer's report.
pub(crate) const REPORT_WAIT: Duration = Duration::from_secs(5);
/// Longest time for which a restore point holds commits across shards.
pub(crate) const POINT_PAUSE_MAX: Duration = Duration::from_secs(5);
/// Pause between two looks for findings, and after failed work on a group.
pub(crate) const LOOK_EVERY: Duration = Duration::from_secs(2);
/// Age from which a prepared transaction, or an unused slot of a move, is a finding.
pub(crate) const LEFT_OVER_AFTER: Duration = Duration::from_secs(30);
/// Validity of a worker's token.
pub(crate) const TOKEN_VALIDITY_MS: u64 = 3_600_000;
/// Largest message: a roster, or a cluster's findings.
pub(crate) const MESSAGE_BYTES_MAX: usize = 1024 * 1024;
/// Bytes of a session in transit, in each direction.
pub(crate) const RELAY_BYTES: usize = 32 * 1024;
/// Most streams from other groups at once, sessions included.
pub(crate) const STREAMS_MAX: usize = 10_000;
