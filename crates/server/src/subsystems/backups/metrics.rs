//! Metrics of the archive, of backups and of the restore drill. Unknown values have no series.

use std::fmt;

use quorate_api::status::ClusterStatus;

use crate::exposition::{Out, flag, gauge, seconds};

pub(crate) fn encode(status: &ClusterStatus, out: &mut Out<'_>) -> fmt::Result {
    let standing = status.backups.clone().unwrap_or_default();
    let (coverage, drill) = (standing.coverage, standing.drill.as_ref());
    let second = status.second_archive.clone().unwrap_or_default();
    let metrics = [
        (
            "quorate_archive_lag_seconds",
            "Age of the oldest committed WAL that is not in the archive.",
            standing.archived.map(|archived| seconds(archived.since_ms)),
        ),
        (
            "quorate_restorable_since_timestamp_seconds",
            "Earliest moment from which the archive is restorable without a gap, in seconds since \
             1970.",
            coverage.and_then(|coverage| coverage.since).map(seconds),
        ),
        (
            "quorate_backups",
            "Restorable backups in the archive.",
            coverage.map(|coverage| f64::from(coverage.backups)),
        ),
        (
            "quorate_backup_newest_timestamp_seconds",
            "Start of the newest restorable backup, in seconds since 1970.",
            coverage.and_then(|coverage| coverage.newest).map(|id| id.unix_seconds() as f64),
        ),
        (
            "quorate_restore_drill_timestamp_seconds",
            "Start of the last restore drill, in seconds since 1970.",
            drill.map(|drill| seconds(drill.at)),
        ),
        (
            "quorate_restore_drill_passed",
            "1 if the last restore drill passed.",
            drill.map(|drill| flag(drill.passed)),
        ),
        (
            "quorate_restore_drill_seconds",
            "Time that the last restore drill needed until the restored server answered.",
            drill.and_then(|drill| drill.took_ms).map(seconds),
        ),
        (
            "quorate_second_archive_lag_seconds",
            "Age of the oldest committed WAL that is not in the second archive.",
            second.archived.map(|archived| seconds(archived.since_ms)),
        ),
        (
            "quorate_second_archive_backup_newest_timestamp_seconds",
            "Start of the second archive's newest restorable backup, in seconds since 1970.",
            second.coverage.and_then(|coverage| coverage.newest).map(|id| id.unix_seconds() as f64),
        ),
        (
            "quorate_second_archive_drill_passed",
            "1 if the last restore drill of the second archive passed.",
            second.drill.map(|drill| flag(drill.passed)),
        ),
    ];
    let known = metrics.into_iter().filter_map(|(name, help, value)| Some((name, help, value?)));
    known.into_iter().try_for_each(|(name, help, value)| out.one(&gauge(name, help), value))
}
