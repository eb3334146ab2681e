//! Items about hosts: clocks, disks, settings, and receivers of alerts and metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_api::status::Member;
use quorate_core::NodeId;
use quorate_core::alert::Rule;
use quorate_core::because::list;
use quorate_core::human_readable::seconds;
use quorate_core::limits::{CERTIFICATE_WARNING, DISK_WARNING_PERCENT};
use quorate_core::state::NodeKind;
use quorate_core::status::NodeStatus;

use super::{
    Facts, Found, Item, Items, Verdict, attested_or, data, finding, list_with_verb, proved,
    proved_if_all_report, recent_report, refuted, todo, unknown,
};

/// Greatest age of the last request for `/metrics`: longer than usual scrape intervals.
pub(super) const SCRAPED_FRESH_MS: u64 = 5 * 60 * 1000;

/// Whether something reads this node's metrics.
fn collected(facts: &Facts<'_>) -> Found {
    let me = facts.status.me;
    let todo = "let Prometheus read /metrics of each node. `quorate metrics dashboard` prints a \
                dashboard";
    let Some(at) = facts.scraped else {
        return unknown(format!("nothing has read /metrics of {me} since Quorate started"), todo);
    };
    let age = facts.at.saturating_sub(at);
    let said =
        format!("a client read /metrics of {me} {} ago", seconds(Duration::from_millis(age)));
    if age <= SCRAPED_FRESH_MS { proved(said) } else { unknown(said, todo) }
}

pub(super) fn add(facts: &Facts<'_>, items: &mut Vec<Item>) {
    items.add("alerts", "alerts have a receiver", receivers(facts));
    items.add("lag-dashboard", "a monitoring system collects the metrics", collected(facts));
    items.add(
        "runbooks",
        "each alert has a runbook",
        proved("`quorate alerts runbook` lists all runbooks"),
    );
    for (id, title, rule, found) in [
        (
            "certificates",
            "nodes renew their certificates",
            Rule::CertificateExpiry,
            certificates(facts),
        ),
        ("versions", "all nodes run the same version", Rule::VersionSkew, versions(facts)),
        (
            "clocks",
            "wall clocks agree and are synchronized",
            Rule::Clock,
            clocks_synchronized(facts),
        ),
        ("disks", "the disks have free space", Rule::Disk, disks(facts)),
    ] {
        let found = match finding(facts, rule) {
            Some(sentence) => refuted(sentence, todo(rule)),
            None => found,
        };
        items.add(id, title, found);
    }
    items.add("settings", "servers run with the settings of the cluster document", settings(facts));
}

fn receivers(facts: &Facts<'_>) -> Found {
    let told = |m: &Member| recent_report(m).and_then(|report| report.vitals.receivers);
    let nodes = facts.status.nodes.iter();
    let deaf: Vec<NodeId> = nodes.filter(|(_, m)| told(m) == Some(0)).map(|(n, _)| *n).collect();
    if !deaf.is_empty() {
        return refuted(
            format!("{} without an alert receiver", list_with_verb(&deaf)),
            "add the same [[notify]] to quorate.toml on every node",
        );
    }
    proved_if_all_report(
        facts,
        "each node has an alert receiver. Run a drill to see whether alerts arrive",
    )
}

/// A value from every node's report. The second part is `Unknown` if a node does not report it.
fn reports_of_all<T>(
    facts: &Facts<'_>,
    of: impl Fn(&NodeStatus) -> Option<T>,
) -> (BTreeMap<NodeId, T>, Found) {
    let mut said = BTreeMap::new();
    let mut silent = Vec::new();
    for (name, member) in &facts.status.nodes {
        match recent_report(member).and_then(&of) {
            Some(value) => drop(said.insert(*name, value)),
            None => silent.push(*name),
        }
    }
    let unknown = unknown(
        format!("{} did not report the values for this item", list(&silent)),
        "`quorate status` shows silent nodes",
    );
    (said, if silent.is_empty() { proved("") } else { unknown })
}

fn certificates(facts: &Facts<'_>) -> Found {
    let (until, found) = reports_of_all(facts, |report| {
        let vitals = &report.vitals;
        let first = vitals.front_until.into_iter().chain(vitals.certificate_until).min();
        first.filter(|_| vitals.certificate_until.is_some())
    });
    let Some((name, until)) = until.into_iter().min_by_key(|(_, until)| *until) else {
        return found;
    };
    let left = Duration::from_millis(until.saturating_sub(facts.at));
    let said = format!("the next certificate to expire is on {name}, in {}", seconds(left));
    match found.0 {
        _ if left < CERTIFICATE_WARNING => refuted(said, todo(Rule::CertificateExpiry)),
        Verdict::Proved => proved(said),
        Verdict::Refuted | Verdict::Unknown => found,
    }
}

fn versions(facts: &Facts<'_>) -> Found {
    let version = |report: &NodeStatus| Some(report.version.clone()).filter(|v| !v.is_empty());
    let (versions, found) = reports_of_all(facts, version);
    let versions: BTreeSet<String> = versions.into_values().collect();
    match found.0 {
        _ if versions.len() > 1 => {
            refuted(format!("nodes run {}", list(&versions)), todo(Rule::VersionSkew))
        }
        Verdict::Proved => proved(format!("each node runs {}", list(&versions))),
        Verdict::Refuted | Verdict::Unknown => found,
    }
}

fn disks(facts: &Facts<'_>) -> Found {
    let free = |report: &NodeStatus| {
        let disk = report.disk.as_ref().map(|standing| standing.disk).filter(|disk| disk.total > 0);
        match report.kind {
            NodeKind::Witness => Some(100),
            NodeKind::Data => disk.map(|disk| disk.free.saturating_mul(100) / disk.total),
        }
    };
    let (free, found) = reports_of_all(facts, free);
    let Some((name, free)) = free.into_iter().min_by_key(|(_, free)| *free) else { return found };
    let said = format!("{name} has the least free space: {free} %");
    match found.0 {
        _ if free < DISK_WARNING_PERCENT => refuted(said, todo(Rule::Disk)),
        Verdict::Proved => proved(said),
        Verdict::Refuted | Verdict::Unknown => found,
    }
}

/// Whether each server runs with the settings of the cluster document, and no others.
fn settings(facts: &Facts<'_>) -> Found {
    let mut set: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
    let mut waiting: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
    let (mut behind, mut silent) = (Vec::new(), Vec::new());
    for (name, member) in data(facts) {
        let known = recent_report(member)
            .and_then(|w| Some((w, w.server.as_ref()?, w.vitals.altered.as_ref()?)));
        let Some((report, server, altered)) = known else {
            silent.push(name);
            continue;
        };
        altered.iter().for_each(|setting| set.entry(setting).or_default().push(name));
        for setting in server.pending_restart.iter().chain(&server.kept) {
            waiting.entry(setting).or_default().push(name);
        }
        if report.document != facts.status.document_version {
            behind.push(name);
        }
    }
    let names = |settings: &BTreeMap<&str, Vec<NodeId>>| {
        let parts = settings.iter().map(|(setting, on)| format!("{setting} on {}", list(on)));
        parts.collect::<Vec<_>>().join(", ")
    };
    if !set.is_empty() {
        return refuted(
            format!("ALTER SYSTEM has set {}", names(&set)),
            "put the setting in [postgresql] of the cluster document, then run ALTER SYSTEM RESET \
             on the node",
        );
    }
    if !waiting.is_empty() {
        let said = format!("PostgreSQL needs a restart for {}", names(&waiting));
        return refuted(said, "`quorate restart --rolling`");
    }
    let version = facts.status.document_version;
    match (behind.as_slice(), silent.as_slice()) {
        ([], []) => proved(format!(
            "each server runs with version {version} of the cluster document, needs no restart, \
             and has no ALTER SYSTEM settings"
        )),
        ([], silent) => unknown(
            format!("{} did not report settings", list(silent)),
            "see `quorate status`, and review again when all servers run",
        ),
        (behind, _) => unknown(
            format!("{} not at cluster document version {version} yet", list_with_verb(behind)),
            "review again in a moment. Read the node's log file if nothing changes",
        ),
    }
}

/// Whether the clocks are synchronized. The alert `clock` already checks that they agree now.
fn clocks_synchronized(facts: &Facts<'_>) -> Found {
    let told = |m: &Member| recent_report(m).and_then(|report| report.vitals.synchronized);
    let nodes = |answer: Option<bool>| -> Vec<NodeId> {
        facts.status.nodes.iter().filter(|(_, m)| told(m) == answer).map(|(n, _)| *n).collect()
    };
    let (free, silent) = (nodes(Some(false)), nodes(None));
    match (free.is_empty(), silent.is_empty()) {
        (false, _) => refuted(
            format!("the clocks agree now, but nothing synchronizes the clock of {}", list(&free)),
            format!(
                "install chrony or systemd-timesyncd on {}, and check with `timedatectl`",
                list(&free)
            ),
        ),
        (true, false) => attested_or(
            facts,
            "clocks",
            &format!(
                "the clocks agree now, but {} cannot check the synchronization",
                list(&silent)
            ),
            "run `chronyc tracking` on the host itself, and attest the result: \
             [attested] clocks = \"…\"",
        ),
        (true, true) => proved("the clocks agree, and all are synchronized"),
    }
}
