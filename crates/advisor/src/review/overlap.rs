//! The suggestion of the overlapped flush. It changes no verdict, because it is only about speed.

use quorate_core::document::Document;

use super::{Facts, data, recent_report};

/// From this time on, the two flushes are most of a short commit.
const SLOW_FLUSH_MS: u64 = 1;

/// What to do if the setting is off and would work, and all disks of the cohort are slow.
pub(super) fn suggestion(facts: &Facts<'_>) -> Option<String> {
    let would_work = Document { overlap_flush: Some(true), ..facts.document.clone() }.overlaps();
    let cohort = facts.status.authority.cohort();
    if facts.document.wants_overlap() || !would_work || cohort.len() < 2 {
        return None;
    }
    let members = data(facts).filter(|(name, _)| cohort.contains(name));
    let quickest = members.map(|(_, member)| recent_report(member)?.disk_ms).min()??;
    (quickest >= SLOW_FLUSH_MS).then(|| {
        format!(
            "each commit waits for two flushes in a row, and the quickest disk's last one took \
             {quickest} ms. With `quorate config set overlap_flush true`, both happen at once"
        )
    })
}
