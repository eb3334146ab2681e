//! Items for a cluster that follows, or has a follower.

use super::{Facts, Item, Items, proved, refuted, unknown};

/// How long a planned change of the lead counts as proof: half a year.
const REHEARSAL_FRESH_MS: u64 = 183 * 24 * 60 * 60 * 1000;

/// The items that can be judged without a writer.
const WITHOUT_WRITER: [&str; 7] =
    ["voters", "alerts", "lag-dashboard", "runbooks", "settings", "tls", "access"];

pub(super) fn add(facts: &Facts<'_>, items: &mut Vec<Item>) {
    let Some(follow) = &facts.status.follow else { return };
    if facts.status.led_by_other().is_some() {
        items.retain(|item| WITHOUT_WRITER.contains(&item.id.as_str()));
        let found = unknown(
            "this cluster has no writer while it does not lead",
            "review it during a rehearsal",
        );
        items.add("as-leader", "commits, failovers and backups work here", found);
    }
    let line = format!("this cluster {}", follow.line());
    let current = match follow.findings().into_iter().next() {
        Some(finding) => refuted(finding.sentence, finding.remedy),
        None if follow.is_current() => proved(line),
        None => unknown(line, "see `quorate status`"),
    };
    items.add("follower-current", "the follower is close behind the leader", current);
    let rehearsed =
        match follow.rehearsed.filter(|at| facts.at.saturating_sub(*at) <= REHEARSAL_FRESH_MS) {
            Some(_) => proved(follow.rehearsal()),
            None => unknown(follow.rehearsal(), "run `quorate drill lead` in the follower"),
        };
    items.add("follower-rehearsed", "the follower can take the lead", rehearsed);
}
