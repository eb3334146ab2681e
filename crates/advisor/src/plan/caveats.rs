//! The list of what a plan cannot promise.

use std::time::Duration;

use quorate_core::because::list;
use quorate_core::document::{Document, Timing};
use quorate_core::limits::HEARTBEAT_EVERY;

use super::commit::Commits;
use super::placement::{Layout, many_of};
use super::recovery::Recovery;
use super::request::{Domain, Needs, Reads};
use super::{Purpose, byte_words, many, time_words};

/// The list, the most important first.
pub(super) fn cannot(
    needs: &Needs,
    layout: &Layout,
    commits: &Commits,
    recovery: &[Recovery],
) -> Vec<String> {
    let mut list = commits_cannot(needs, layout, commits);
    list.extend(regions_cannot(needs, layout, commits));
    list.extend(recovery_cannot(needs, recovery));
    list.extend(reads_cannot(needs, layout));
    list.push(
        "More writes with more replicas: only the writer takes writes. Every replica replays all \
         writes, so measure its read capacity during writes."
            .to_owned(),
    );
    list.push(
        "Protection from a wrong DELETE: all standbys replay it within moments. Only backups help."
            .to_owned(),
    );
    list
}

fn commits_cannot(needs: &Needs, layout: &Layout, commits: &Commits) -> Vec<String> {
    let mut list = Vec::new();
    let loss = byte_words(commits.loss_bytes);
    match commits.timing {
        Timing::Async => list.push(format!(
            "Zero loss: a failover may lose up to {loss} of WAL ({}). An operator must approve a \
             greater loss.",
            loss_time(needs, commits.loss_bytes),
        )),
        Timing::SemiSync => list.push(format!(
            "Zero loss in every case: commits need only the writer's copy after {} without a \
             standby. A failover may then lose up to {loss} of WAL ({}).",
            time_words(Duration::from_millis(Document::default().semi_sync_timeout_ms)),
            loss_time(needs, commits.loss_bytes),
        )),
        Timing::Quorum | Timing::Sync => list.push(format!(
            "Commits that survive the destruction of all {} that hold them. The loss of {} \
             destroys no acknowledged commit.",
            many(usize::from(commits.copies), "node"),
            many_of(needs.losses, needs.survive),
        )),
    }
    for node in &commits.sync_nodes {
        list.push(format!(
            "Writes without {node}: all commits wait while {node} is unavailable. Bring the node \
             back, or name another node in `sync_nodes`."
        ));
    }
    let ha = layout.ha().count();
    let degraded =
        commits.min_copies.map_or(needs.losses + 1 == ha, |least| least < commits.copies);
    if degraded && matches!(commits.timing, Timing::Quorum | Timing::Sync) {
        list.push(format!(
            "Survival of a second loss: only the remaining nodes hold new commits after the loss \
             of {}. Data in {} would protect new commits from a second loss.",
            many_of(needs.losses, needs.survive),
            many_of(2 * needs.losses + 1, needs.survive),
        ));
    }
    list
}

/// The time in which the writer writes this much WAL.
fn loss_time(needs: &Needs, bytes: u64) -> String {
    let rate = needs.log_bytes(Duration::from_secs(1));
    if rate == 0 {
        return "the planned load generates no WAL".to_owned();
    }
    format!(
        "{} at {} writes/s of {}",
        time_words(Duration::from_secs_f64(bytes as f64 / rate as f64)),
        needs.writes,
        byte_words(needs.write_bytes),
    )
}

fn regions_cannot(needs: &Needs, layout: &Layout, commits: &Commits) -> Vec<String> {
    let mut list = Vec::new();
    let home = &needs.regions[0];
    if needs.survive != Domain::Region {
        let other = layout.nodes.iter().find(|n| n.region != *home && n.purpose.has_data());
        list.push(match other {
            None => format!(
                "Survival of the loss of {home}: all data is in {home}. Add a region to --regions \
                 to get a standby elsewhere."
            ),
            Some(node) if commits.sync_nodes.contains(&node.name) => format!(
                "Automatic recovery from the loss of {home}: the cluster keeps every commit, but \
                 loses the majority of the voters. An operator must decide \
                 (`quorate recover --force-new-epoch` on {}).",
                node.name
            ) + &third_place(needs),
            Some(node) => format!(
                "Survival of the loss of {home}: the standby in {} lacks commits that the writer \
                 has not sent yet. The majority of the voters is lost, so an operator must decide \
                 (`quorate recover --force-new-epoch` on {}).",
                node.region, node.name
            ) + &third_place(needs),
        });
        if let Some(node) = other {
            list.push(format!(
                "A whole cluster in {} after that loss: recovery leaves one node. A cluster that \
                 follows (`quorate init --follow`) has its own majority and a way back, and loses \
                 only its replication lag.",
                node.region
            ));
        }
    }
    if needs.survive == Domain::Region {
        list.push(
            "Writes that stay in one region: each region has one `ha` node, so the loss of the \
             writer's host causes a failover to another region."
                .to_owned(),
        );
    }
    let slow = needs.trips.known.iter().find(|(_, time)| **time >= HEARTBEAT_EVERY);
    if let Some(((a, b), time)) = slow {
        list.push(format!(
            "Stable leases between {a} and {b}: the round trip takes {}, but the plan assumes \
             less than the heartbeat interval ({}).",
            time_words(*time),
            time_words(HEARTBEAT_EVERY),
        ));
    }
    list
}

fn third_place(needs: &Needs) -> String {
    let places = needs.regions.len() + usize::from(needs.witness_in.is_some());
    match places {
        0..=2 => " Automatic recovery needs a voter in a third place (--witness-in, --survive \
                  region)."
            .to_owned(),
        _ => " Use --survive region for automatic recovery.".to_owned(),
    }
}

fn recovery_cannot(needs: &Needs, recovery: &[Recovery]) -> Vec<String> {
    let mut list = Vec::new();
    if let Some(wanted) = needs.recover_within {
        for slow in recovery.iter().filter(|r| r.at_most > wanted) {
            list.push(format!(
                "A write pause of at most {} if {}: the pause can last {}.",
                time_words(wanted),
                slow.fault,
                time_words(slow.at_most),
            ));
        }
    }
    list.push(
        "The planned write pauses in every case: WAL left to replay, slow disks and slowly \
         reconnecting applications add time. `quorate switchover` measures a real pause."
            .to_owned(),
    );
    list
}

fn reads_cannot(needs: &Needs, layout: &Layout) -> Vec<String> {
    let mut list = Vec::new();
    match needs.kind {
        Reads::Strong => list.push(
            "Strong reads from replicas: only the writer answers them. See --kind fresh.".to_owned(),
        ),
        Reads::Fresh => list.push(
            "All fresh reads from replicas: the writer answers if a replica is distant or late, and \
             answers large results and reads after a transaction's first write. The plan omits that \
             load. --kind read_your_writes leaves more reads to replicas."
                .to_owned(),
        ),
        Reads::OwnWrites => list.push(
            "Reads from replicas right after a write: the session's reads go to the writer until a \
             replica has replayed that write. The plan omits the writer's load from redirected \
             reads. Sessions that write all the time always read from the writer."
                .to_owned(),
        ),
        Reads::Stale(age) => list.push(format!(
            "A session's own last write in its next read: answers may be {} old. Replicas with \
             older data get no reads, and the writer may have to answer.",
            time_words(age),
        )),
        Reads::Reporting => list.push(
            "Separation of reports by the gateway: other reads may still go to the reporting \
             nodes. Send reports to the gateways of the reporting nodes, as the database role \
             `reporting`."
                .to_owned(),
        ),
    }
    if needs.regions.len() > 1 && needs.kind != Reads::Strong {
        list.push(
            "Reads that stay in their region: the plan counts replicas in all regions for all \
             reads. `read_from = \"nearest\"` prefers a gateway's own zone."
                .to_owned(),
        );
    }
    let named: Vec<_> = layout
        .nodes
        .iter()
        .filter(|n| matches!(n.purpose, Purpose::Reporting | Purpose::Dr))
        .map(|n| n.name)
        .collect();
    if !named.is_empty() {
        list_role(&mut list, &named);
    }
    list
}

fn list_role(to: &mut Vec<String>, names: &[quorate_core::NodeId]) {
    to.push(format!(
        "Separate node roles for {}: the plan gives {} the node role `read`. Use `reporting` or \
         `dr` to keep other reads away.",
        list(names),
        if names.len() == 1 { "it" } else { "them" },
    ));
}
