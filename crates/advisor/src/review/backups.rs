//! Items about backups. Their evidence is the archive's listing and the last restore drill.

use quorate_core::alert::Rule;
use quorate_core::backup::{ArchiveId, Standing};
use quorate_core::drill::{Drill, LastRestore, Millis, Outcome};

use super::drills::rehearsed;
use super::{Facts, Found, Item, Items, attested_or, proved, refuted, todo, unknown};

pub(super) fn add(facts: &Facts<'_>, items: &mut Vec<Item>) {
    let title = "there are backups, and one has passed a restore drill";
    let Some(standing) = &facts.status.backups else {
        let evidence = "the cluster has no archive, and standbys do not replace backups: they \
                        replay every deletion";
        let todo = "set archive.to and backup.at. Or restore a backup with your own backup tool, \
                    and attest the result: [attested] backups = \"…\"";
        return items.add("backups", title, attested_or(facts, "backups", evidence, todo));
    };
    items.add("backups", title, restored(facts, ArchiveId::First, standing));
    if let Some(standing) = &facts.status.second_archive {
        let title = "the second archive has backups, and one has passed a restore drill";
        items.add("second-archive", title, restored(facts, ArchiveId::Second, standing));
    }
    items.add("restore-target", "a restore meets the targets (RPO and RTO)", in_time(facts));
}

fn restored(facts: &Facts<'_>, id: ArchiveId, standing: &Standing) -> Found {
    let Some(coverage) = standing.coverage else {
        return unknown(standing.reach(), "see `quorate backup list`");
    };
    if let Some(missing) = coverage.missing(&facts.document.scheduled_backup(), facts.at) {
        return refuted(missing, todo(Rule::BackupMissing));
    }
    let mut behind =
        facts.status.findings.iter().filter(|it| it.id == Rule::ArchiveBehind.as_str());
    if let Some(behind) = behind.find(|it| ArchiveId::of_subject(&it.subject) == id) {
        return refuted(&behind.sentence, todo(Rule::ArchiveBehind));
    }
    if let Some(error) = standing.archived.as_ref().and_then(|it| it.error.as_ref()) {
        let evidence = format!("the writer cannot archive new WAL now: {error}");
        return refuted(evidence, todo(Rule::ArchiveBehind));
    }
    let reach = standing.reach();
    match &standing.drill {
        None => {
            let evidence = format!("{reach}, but {}", LastRestore::words(None, facts.at));
            attested_or(
                facts,
                "backups",
                &evidence,
                &format!("`quorate drill {}`", Drill::restoring(id)),
            )
        }
        // A later drill that was aborted must not hide the failure.
        Some(drill) if !drill.passed => {
            refuted(LastRestore::words(Some(drill), facts.at), todo(Rule::RestoreFailed))
        }
        Some(_) => {
            let Found(verdict, drill, todo) = rehearsed(facts, &[Drill::restoring(id)]);
            Found(verdict, format!("{reach}. Last restore: {drill}"), todo)
        }
    }
}

/// Compares the last measured restore with the current targets, which may have changed since.
fn in_time(facts: &Facts<'_>) -> Found {
    let targets = &facts.document.targets;
    let (Some(most), Some(lag)) = (targets.restore_ms, targets.archive_lag_ms) else {
        return unknown(
            "there are no targets for a restore",
            "set restore_ms and archive_lag_ms in [targets], or choose a tier",
        );
    };
    let last = facts.drills.iter().rev().filter(|record| record.outcome != Outcome::Aborted);
    // A restore reads the first archive while that works.
    let last = last.filter(|record| record.drill == Drill::Restore);
    let Some((id, restored)) = last.filter_map(|r| Some((r.id, r.measures.restore?))).next() else {
        return unknown("no drill has measured a restore yet", "`quorate drill restore`");
    };
    let evidence = format!(
        "drill {id} restored a backup in {} (allowed: {}). A commit reached the archive in {} \
         (allowed: {})",
        Millis(restored.took_ms()),
        Millis(most),
        Millis(restored.archive_lag_ms),
        Millis(lag)
    );
    match restored.took_ms() <= most && restored.archive_lag_ms <= lag {
        true => proved(evidence),
        false => refuted(evidence, todo(Rule::RestoreFailed)),
    }
}
