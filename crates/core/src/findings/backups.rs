//! Findings about the archive, backups and the restore drill.

use std::time::Duration;

use super::{Scene, of_rule};
use crate::alert::Rule;
use crate::backup::Archived;
use crate::document::Document;
use crate::drill::LastRestore;
use crate::finding::{Finding, Severity};
use crate::human_readable::seconds;
use crate::limits::ARCHIVE_LATE;
use crate::status::NodeStatus;

const AREA: &str = "backups";

pub(super) fn find(scene: &Scene<'_>, all: &mut Vec<Finding>) {
    for (node, status) in scene.statuses() {
        if let Some(sentence) = unarchived(status).or_else(|| lacks_wal(status, &scene.document)) {
            all.push(of_rule(AREA, Rule::ArchiveBehind, sentence).about(node));
        } else if let Some(sentence) = failing(status) {
            let finding = Finding::new(AREA, "archive-failing", sentence).about(node);
            all.push(finding.severity(Severity::Info));
        }
    }
    if scene.document.archive.to.is_none() {
        return;
    }
    if let Some(drill) = LastRestore::of(scene.view.state.valid_drills()).filter(|d| !d.passed) {
        let sentence = format!("the restore drill {}", drill.sentence);
        all.push(of_rule(AREA, Rule::RestoreFailed, sentence).critical());
    }
    if let Some(sentence) = scene.writer.and_then(|(_, w)| w.folder.as_ref()?.conflict.as_ref()) {
        all.push(of_rule(AREA, Rule::ArchiveConflict, sentence).critical());
    }
    all.extend(missing_backup(scene));
    all.extend(unscheduled(scene));
}

/// An operator may start backups by a schedule of their own. So this is a warning only once the
/// newest backup is older than all that the archive is meant to keep.
fn unscheduled(scene: &Scene<'_>) -> Option<Finding> {
    let spec = scene.document.scheduled_backup();
    if spec.at.is_some() {
        return None;
    }
    let newest = scene.writer.and_then(|(_, writer)| writer.coverage?.newest);
    let is_old = newest.is_some_and(|newest| spec.is_beyond_kept_days(scene.knowledge.at, newest));
    let sentence =
        "the archive has no daily backup, so it grows, and restores take longer each day";
    let finding = Finding::new(AREA, "backup-unscheduled", sentence)
        .remedy("Run `quorate config set backup.at 02:30`, with a quiet time in UTC");
    Some(finding.severity(if is_old { Severity::Warning } else { Severity::Info }))
}

fn missing_backup(scene: &Scene<'_>) -> Option<Finding> {
    let (_, report) = scene.writer?;
    let finding = |sentence| of_rule(AREA, Rule::BackupMissing, sentence);
    if let Some(loss) = report.archived.as_ref().and_then(Archived::loss) {
        return Some(finding(loss).critical());
    }
    let coverage = report.coverage?;
    let missing = coverage.missing(&scene.document.scheduled_backup(), scene.knowledge.at)?;
    let is_running = scene.statuses().any(|(_, status)| status.copying.is_some());
    match (coverage.since, is_running) {
        // The backup of a large database takes hours.
        (Some(_), true) => None,
        (Some(_), false) => Some(finding(missing)),
        (None, true) => Some(finding(format!("{missing}; a backup is running"))),
        (None, false) => Some(finding(missing).critical()),
    }
}

/// A problem with a server's WAL archiving, as a sentence.
fn unarchived(status: &NodeStatus) -> Option<String> {
    let archive = status.server.as_ref()?.archive?;
    let oldest = Duration::from_millis(archive.oldest_ms);
    if oldest <= ARCHIVE_LATE {
        return None;
    }
    let waits = match archive.waiting {
        1 => "a WAL segment has waited to be archived".to_owned(),
        n => format!("{n} WAL segments are waiting to be archived, the oldest"),
    };
    let why = match archive.failing {
        true => "the last attempt failed",
        false => "no attempt failed: archive_command is too slow or missing",
    };
    Some(format!("on {}, {waits} for {}; {why}", status.node, seconds(oldest)))
}

/// The sentence if the writer's last attempt to archive has failed.
fn failing(status: &NodeStatus) -> Option<String> {
    let error = status.writer.as_ref()?.archived.as_ref()?.error.as_ref()?;
    Some(format!("{} cannot archive new WAL now: {error}", status.node))
}

/// The sentence if the cluster's own archive lags by more than its interval plus `ARCHIVE_LATE`.
fn lacks_wal(status: &NodeStatus, document: &Document) -> Option<String> {
    let archived = status.writer.as_ref()?.archived.as_ref()?;
    let late = Duration::from_millis(archived.since_ms);
    let why = archived.error.as_deref().unwrap_or("the archive is too slow, or does not answer");
    // WAL that was given up after a short outage is missing all the same.
    let is_lost = archived.is_gap_open && archived.error.is_some();
    (is_lost || late > ARCHIVE_LATE + Duration::from_millis(document.archive.every_ms))
        .then(|| format!("the archive lacks the last {} of WAL: {why}", seconds(late)))
}
