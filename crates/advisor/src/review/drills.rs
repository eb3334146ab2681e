//! Items that a passed drill proves.

use std::time::Duration;

use quorate_core::NodeId;
use quorate_core::because::list;
use quorate_core::drill::{Drill, Outcome, Record};
use quorate_core::human_readable::seconds;
use quorate_core::role::Role;

use super::{Facts, Found, Item, Items, attested_or, backups, data, proved, refuted, unknown};

/// How long a passed drill counts as proof.
const DRILL_FRESH_MS: u64 = 90 * 24 * 60 * 60 * 1000;

pub(super) fn add(facts: &Facts<'_>, items: &mut Vec<Item>) {
    items.add("recovery-target", "a failover meets the targets (RPO and RTO)", recovery(facts));
    let targets = &facts.document.targets;
    let set = match targets.is_default() {
        true => unknown(
            "there are no targets, so drills use defaults",
            "set recovery_ms, switchover_ms and lost_writes in [targets] of the cluster document",
        ),
        false => proved(format!(
            "the targets allow a write pause of at most {}, and at most {} lost writes",
            seconds(Duration::from_millis(targets.recovery_ms)),
            targets.lost_writes
        )),
    };
    items.add("targets", "the cluster has targets (RPO and RTO)", set);
    // In the other drills the old writer is dead.
    let fencing = rehearsed(facts, &[Drill::Partition]);
    items.add("fencing", "a former writer that still runs cannot write", fencing);
    items.add("switchover", "a switchover works", rehearsed(facts, &[Drill::Switchover]));
    let lag = rehearsed(facts, &[Drill::ReplicaLag]);
    items.add("lag-drill", "sessions see their writes while a standby lags", lag);
    let slots = rehearsed(facts, &[Drill::SlotPileUp]);
    items.add("slot-drill", "a slot that no consumer reads does not disturb clients", slots);
    backups::add(facts, items);
    let disaster = "you have run a drill for the loss of all nodes but one";
    items.add("disaster-drill", disaster, disaster_drill(facts));
}

fn disaster_drill(facts: &Facts<'_>) -> Found {
    let far: Vec<NodeId> =
        data(facts).filter(|(_, m)| m.role == Role::Dr).map(|(n, _)| n).collect();
    let (evidence, todo) = match far.is_empty() {
        true => (
            "not checked: there is no standby with node role dr, which could continue alone"
                .to_owned(),
            "add a dr standby elsewhere, or restore a backup on another host. Then attest the \
             drill: [attested] disaster-drill = \"…\"",
        ),
        false => (
            format!("{} could continue alone, but nobody attested a drill", list(&far)),
            "run a drill on clones of the hosts, and attest it: [attested] disaster-drill = \
             \"…\"",
        ),
    };
    attested_or(facts, "disaster-drill", &evidence, todo)
}

/// The newest drill of the given kinds.
fn last<'a>(facts: &'a Facts<'_>, kinds: &[Drill]) -> Option<&'a Record> {
    facts.drills.iter().rev().find(|r| kinds.contains(&r.drill))
}

/// Compares the last rehearsed failure with the current targets, which may have changed since.
fn recovery(facts: &Facts<'_>) -> Found {
    let kinds = [Drill::HostLoss, Drill::WriterCrash];
    let found = rehearsed(facts, &kinds);
    let Some(record) = last(facts, &kinds).filter(|r| r.outcome == Outcome::Passed) else {
        return found;
    };
    let (cost, allowed) = (&record.measures, &facts.document.targets);
    if cost.lost <= allowed.lost_writes && cost.write_gap_ms <= allowed.recovery_ms {
        return found;
    }
    let time = |ms| seconds(Duration::from_millis(ms));
    refuted(
        format!(
            "drill {} ({}) lost {} writes and paused writes for {}. The targets now allow {} lost \
             writes and a write pause of {}",
            record.id,
            record.drill,
            cost.lost,
            time(cost.write_gap_ms),
            allowed.lost_writes,
            time(allowed.recovery_ms)
        ),
        "`quorate drill host-loss`",
    )
}

/// The result of the last drill of the given kinds.
pub(super) fn rehearsed(facts: &Facts<'_>, kinds: &[Drill]) -> Found {
    let names: Vec<&str> = kinds.iter().map(|d| d.name()).collect();
    let todo = format!("`quorate drill {}`", names[0]);
    let Some(record) = last(facts, kinds) else {
        return unknown(format!("the drill {} has not run yet", names.join(" or ")), todo);
    };
    let age = facts.at.saturating_sub(record.at);
    let when = format!("{} ago", seconds(Duration::from_millis(age)));
    let said = format!("drill {} ({}), {when}: {}", record.id, record.drill, record.sentence);
    match record.outcome {
        Outcome::Passed if age <= DRILL_FRESH_MS => proved(said),
        Outcome::Passed => unknown(said, todo),
        Outcome::Failed => refuted(said, todo),
        Outcome::Aborted => unknown(said, todo),
    }
}
