//! Items for a cluster that is a region. Their evidence is the writer's last report.

use std::time::Duration;

use quorate_core::alert::Rule;
use quorate_core::because::list;
use quorate_core::drill::Drill;
use quorate_core::findings::of_region;
use quorate_core::human_readable::seconds;
use quorate_core::limits::REGION_CLOCK_SKEW_MS;
use quorate_core::region::{RegionStage, RegionSummary};

use super::drills::rehearsed;
use super::{Facts, Found, Item, Items, attested_or, proved, refuted, todo, unknown};
use crate::explain::region::lost_updates;

/// How long a comparison without differences counts as proof.
const COMPARISON_FRESH_MS: u64 = 7 * 24 * 60 * 60 * 1000;

pub(super) fn add(facts: &Facts<'_>, items: &mut Vec<Item>) {
    let Some(region) = &facts.status.region else { return };
    let mut add = |id, title, found| match region.stage {
        RegionStage::Starting => {
            items.add(id, title, unknown(region.line(), "see `quorate region status`"));
        }
        RegionStage::Joining | RegionStage::Active | RegionStage::Removed => {
            items.add(id, title, found);
        }
    };
    add("region-streams", "this region receives the other regions' changes", streams(region));
    add("region-clocks", "the regions' clocks agree", clocks(region));
    add("region-equal", "the last comparison found no differences", equal(region, facts.at));
    let calm =
        || proved("there are no open conflicts or parked rows, and all table rules are in force");
    let attention = problems(region, Rule::RegionAttention).unwrap_or_else(calm);
    add("region-attention", "nothing in this region waits for an operator", attention);
    let title = "applications tolerate concurrent changes in two regions";
    items.add("region-conflicts", title, conflicts(facts, region));
    let title = "this region takes writes during a network partition, and catches up afterwards";
    items.add("region-drill", title, rehearsed(facts, &[Drill::RegionCut]));
}

/// Refuted if the region has problems of this alert rule.
fn problems(region: &RegionSummary, rule: Rule) -> Option<Found> {
    let problems = of_region(region).into_iter().filter(|finding| finding.id == rule.as_str());
    let sentences: Vec<String> = problems.map(|problem| problem.sentence).collect();
    (!sentences.is_empty()).then(|| refuted(sentences.join("; "), todo(rule)))
}

fn no_peer() -> Found {
    unknown("there is no other region", "add a region: begin with `quorate region token`")
}

fn streams(region: &RegionSummary) -> Found {
    problems(region, Rule::RegionLag).unwrap_or_else(|| match region.check_current() {
        _ if region.peers.is_empty() => no_peer(),
        Ok(()) => proved(region.line()),
        Err(why) => unknown(why, "see `quorate region status`"),
    })
}

fn clocks(region: &RegionSummary) -> Found {
    let unread = region.peers.iter().filter(|(_, peer)| peer.clock_ahead_ms.is_none());
    let unread: Vec<&String> = unread.map(|(name, _)| name).collect();
    problems(region, Rule::RegionClock).unwrap_or_else(|| match unread.is_empty() {
        _ if region.peers.is_empty() => no_peer(),
        true => proved(format!("no region's clock differs by more than {REGION_CLOCK_SKEW_MS} ms")),
        false => unknown(
            format!("this region has not read the clock of {}", list(unread)),
            "see `quorate region status`",
        ),
    })
}

fn equal(region: &RegionSummary, now: u64) -> Found {
    let compare = "`quorate region compare`";
    if let Some((name, peer)) = region.peers.iter().find(|(_, peer)| peer.repaired > 0) {
        let evidence = format!("rows that differed from region {name}: {}", peer.repaired);
        return refuted(evidence, format!("see `quorate region conflicts`, then run {compare}"));
    }
    let oldest = region.peers.iter().min_by_key(|(_, peer)| peer.compared_at);
    let Some((name, peer)) = oldest else { return no_peer() };
    let Some(age) = peer.compared_at.map(|at| now.saturating_sub(at)) else {
        return unknown(format!("no comparison with region {name} has finished yet"), compare);
    };
    let ago = seconds(Duration::from_millis(age));
    let evidence =
        format!("comparisons with {} found no differences {ago} ago", list(region.peers.keys()));
    if age <= COMPARISON_FRESH_MS { proved(evidence) } else { unknown(evidence, compare) }
}

fn conflicts(facts: &Facts<'_>, region: &RegionSummary) -> Found {
    let Some(risk) = lost_updates(region, &facts.document.regions) else {
        return proved("no table has conflict = \"latest\" or \"region\"");
    };
    let todo = "use writes = \"owner\" or conflict = \"merge\", or accept the loss: [attested] \
                region-conflicts = \"…\"";
    attested_or(facts, "region-conflicts", &risk, todo)
}
