//! The limits that keep watching harmless.

use std::time::Duration;

use quorate_api::queries::MINUTES_MAX;

/// Pause between two samples of the active sessions.
pub(crate) const SAMPLE_EVERY: Duration = Duration::from_secs(2);
/// How long a sample counts as evidence that clients are served.
pub(crate) const SAMPLE_HOLDS: Duration = Duration::from_secs(15);
/// Milliseconds of a minute.
pub(crate) const MINUTE_MS: u64 = 60_000;
/// How long samples and counts are kept.
pub(crate) const KEPT_MS: u64 = MINUTES_MAX as u64 * MINUTE_MS;

/// Callers that can wait for a task. Further ones fail at once.
pub(crate) const QUESTIONS_MAX: usize = 32;
/// How long a scrape waits for PostgreSQL. The cluster's own metrics must still arrive in time.
pub(crate) const SCRAPE_WAIT: Duration = Duration::from_secs(3);
/// How long a list of statements may take, with the wait for a visit.
pub(crate) const REPORT_WAIT: Duration = Duration::from_secs(8);
/// How long a caller waits for newer figures of tables.
pub(crate) const VISITS_WAIT: Duration = Duration::from_secs(1);

/// Anybody can ask, so an answer serves all callers for so many times as long as it took.
const REUSE_FACTOR: u32 = 20;
/// And at least this long.
const REUSE_MIN: Duration = Duration::from_secs(1);
/// And at most this long.
const REUSE_MAX: Duration = Duration::from_secs(15);

/// How long an answer is reused.
pub(crate) fn reuse(took: Duration) -> Duration {
    (took * REUSE_FACTOR).clamp(REUSE_MIN, REUSE_MAX)
}
