//! Switches that remove one safety rule, so that a test can show that its absence is noticed.
//! They exist only in builds with the `sabotage` feature, which no release has.

use quorate_core::Moment;
use quorate_core::invariant::Invariant;
use quorate_core::status::NodeStatus;
pub use quorate_replication::sabotage::is;

/// Whether a standby without its promise still follows the writer of an older term. It does so for
/// a while, so that this writer confirms commits to applications.
pub fn lingers() -> bool {
    static SINCE: std::sync::OnceLock<std::time::Instant> = std::sync::OnceLock::new();
    is("promise") && SINCE.get_or_init(std::time::Instant::now).elapsed() < LINGER
}

/// Falsifies a node's status, so that alerts fire: its clock is wrong by a minute, its certificate
/// expires in three days, it has seen two writers, and it runs another version.
pub fn distort(status: &mut NodeStatus) {
    if !is("vitals") {
        return;
    }
    let vitals = &mut status.vitals;
    let wall = vitals.wall.unwrap_or_default();
    vitals.certificate_until = Some(wall + 3 * 24 * 60 * 60 * 1000);
    vitals.wall = Some(wall + 60 * 1000);
    vitals.breaches.insert(Invariant::OneWriterPerTerm);
    status.version = "0.0.1".to_owned();
}

/// The clock that measures how long an alert's condition holds, ten times as fast for tests that
/// wait for alerts. Tests in `core`, where time is a value, check the durations.
pub fn alert_clock(now: Moment) -> Moment {
    if is("alert-clock") { Moment(now.0.saturating_mul(10)) } else { now }
}

/// Whether a stream leaves out an insert after a switch of versions. It does so once.
pub fn drops_change() -> bool {
    static IS_DONE: std::sync::atomic::AtomicBool = std::sync::atomic::AtomicBool::new(false);
    is("switch-change") && !IS_DONE.swap(true, std::sync::atomic::Ordering::Relaxed)
}

/// Panics as soon as the directory of `archive_env` has the file `kill-coordinator`.
pub fn kill_coordinator(archive_env: &std::path::Path) {
    let is_asked = || archive_env.with_file_name("kill-coordinator").exists();
    assert!(!(is("coordinator") && is_asked()), "sabotage of the coordinator");
}

/// Shorter than the lease, after which an old writer answers nobody.
const LINGER: std::time::Duration = std::time::Duration::from_secs(1);
