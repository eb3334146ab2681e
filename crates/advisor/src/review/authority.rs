//! Items about the writer, the next writer, and the voters.

use quorate_api::status::writes;
use quorate_core::NodeId;
use quorate_core::because::list;
use quorate_core::human_readable::seconds;
use quorate_core::replay::BUDGET_MS;

use super::{
    Facts, Found, Item, Items, list_with_verb, proved, proved_if_all_report, recent_report,
    refuted, unknown,
};

pub(super) fn add(facts: &Facts<'_>, items: &mut Vec<Item>) {
    items.add(
        "write-authority",
        "there is one writer, and all nodes know that writer",
        writer(facts),
    );
    items.add("split-brain", "no node saw signs of split brain", split_brain(facts));
    let next = facts.status.candidates.iter().filter(|c| c.eligible).map(|c| c.node);
    let next = match next.collect::<Vec<NodeId>>().as_slice() {
        [] => refuted("no standby can take over now", "`quorate status` shows the reasons"),
        [one] => unknown(
            format!("only {one} can take over"),
            "add another standby with node role ha, so that writes survive a second failure",
        ),
        several => proved(format!("{} can take over", list(several))),
    };
    items.add("next-in-line", "several standbys can take over", next);
    items.add("replay-budget", "the replay before a failover has a budget", replay_budget(facts));
    items.add("voters", "the number of voters is odd and at least three", voters(facts));
    let automation = match (facts.status.paused, facts.status.leader) {
        (true, _) => refuted("automation is paused", "`quorate resume`"),
        (false, None) => refuted(
            "there is no coordinator, so no node can start a failover",
            "`quorate alerts runbook no-majority`",
        ),
        (false, Some(leader)) => {
            proved(format!("automation is on, and {leader} is the coordinator"))
        }
    };
    items.add("automation", "failovers are automatic", automation);
}

fn replay_budget(facts: &Facts<'_>) -> Found {
    match facts.document.replay_budget() {
        Some(budget) => proved(format!(
            "Quorate slows writes when a standby nears {} of replay",
            seconds(budget)
        )),
        None => unknown(
            "a batch job can leave the standbys minutes of WAL to replay before a failover",
            format!("`quorate config set replay_budget_ms {BUDGET_MS}`"),
        ),
    }
}

fn writer(facts: &Facts<'_>) -> Found {
    let status = facts.status;
    let Some(writer) = writes(status) else {
        return refuted(
            format!("this node knows no serving writer: {}", status.because.sentence),
            "`quorate alerts runbook writer-down`",
        );
    };
    let behind = |(name, member): (&NodeId, _)| {
        recent_report(member).is_some_and(|report| report.term != status.term).then_some(*name)
    };
    let behind: Vec<NodeId> = status.nodes.iter().filter_map(behind).collect();
    match behind.is_empty() {
        true => proved_if_all_report(
            facts,
            format!("{writer} writes in term {}, and all nodes agree", status.term),
        ),
        false => unknown(
            format!(
                "{writer} writes in term {}, but {} in another term",
                status.term,
                list_with_verb(&behind)
            ),
            "review again in a moment",
        ),
    }
}

/// Looks for violated invariants that any node has seen since its process started.
fn split_brain(facts: &Facts<'_>) -> Found {
    let todo = "`quorate alerts runbook two-writers`";
    if let Some(breach) = facts.status.breaches.first() {
        return refuted(breach.seen.clone(), todo);
    }
    let broken = facts.status.nodes.iter().find_map(|(name, member)| {
        let seen = member.status.as_ref()?.vitals.breaches.first()?;
        Some(format!("{name} reports a violated safety rule: {}", seen.sentence()))
    });
    match broken {
        Some(broken) => refuted(broken, todo),
        None => proved_if_all_report(
            facts,
            "no node has seen a violated safety rule since Quorate started",
        ),
    }
}

fn voters(facts: &Facts<'_>) -> Found {
    let voters = &facts.status.voters;
    let count = voters.len();
    if count < 3 {
        let few = if count == 1 { "1 voter".to_owned() } else { format!("{count} voters") };
        return refuted(
            format!("{few}: no node can take over if a voter fails"),
            "use at least three nodes; one can be a witness",
        );
    }
    if count.is_multiple_of(2) {
        return refuted(
            format!("{count} voters survive no more failures than {} voters", count - 1),
            "add a data node or a witness (`quorate join --witness`)",
        );
    }
    let lost = |voter: &&NodeId| facts.status.nodes.get(*voter).and_then(recent_report).is_none();
    let lost: Vec<NodeId> = voters.iter().filter(lost).copied().collect();
    let may_fail = (count - 1) / 2;
    match lost.as_slice() {
        [] => proved(format!("all {count} voters work, and {may_fail} of them can fail")),
        lost => refuted(
            format!(
                "{} silent: of {count} voters, {} more can fail",
                list_with_verb(lost),
                may_fail.saturating_sub(lost.len())
            ),
            "`quorate alerts runbook node-down`",
        ),
    }
}
