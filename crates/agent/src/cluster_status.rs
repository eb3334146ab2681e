//! The cluster as one node sees it: what `status`, the API and the page show.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_api::status::{ClusterStatus, Member};
use quorate_core::authority::Phase;
use quorate_core::because::list;
use quorate_core::document::Document;
use quorate_core::human_readable::seconds;
use quorate_core::invariant::Breach;
use quorate_core::region::RegionSummary;
use quorate_core::slots::DiskLevel;
use quorate_core::state::State;
use quorate_core::status::WriterStatus;
use quorate_core::{NodeId, Policy, validation};

/// The region as its writer reports it. `None`: the cluster is no region.
pub(crate) fn region(document: &Document, writer: Option<&WriterStatus>) -> Option<RegionSummary> {
    let name = document.regions.name.clone()?;
    let reported = writer.and_then(|writer| writer.region.as_deref().cloned());
    Some(reported.unwrap_or(RegionSummary { name, ..RegionSummary::default() }))
}

/// The beginning of the warning that no writer serves clients.
pub const NOBODY_WRITES: &str = "this node knows no serving writer: ";

/// The warning that no node is known to take writes, with the reason. `None` while this node gets
/// heartbeats from a serving writer.
fn nobody_writes(status: &ClusterStatus) -> Option<String> {
    let writer = status.writer.filter(|_| status.phase != Phase::Electing);
    let why = match writer.map(|name| (name, status.hears(name))) {
        Some((name, Some(member))) => {
            let reported = member.status.as_ref();
            let writer = reported.and_then(|reported| reported.writer.as_ref());
            if writer.is_some_and(|writer| writer.serving && writer.term == status.term) {
                return None;
            }
            let why = reported.map_or("", |reported| reported.because.sentence.as_str());
            format!("{name} does not serve. Cause: {why}")
        }
        Some((name, None)) => {
            let member = status.nodes.get(&name);
            match member.filter(|m| !m.gone).map(|m| m.heard_ms) {
                None => format!("Quorate is not running on the host of the writer {name}"),
                Some(None) => format!("the writer {name} has not sent a heartbeat yet"),
                Some(Some(ms)) => {
                    let silence = seconds(Duration::from_millis(ms));
                    format!("the last heartbeat of the writer {name} was {silence} ago")
                }
            }
        }
        None if status.is_cut_off() => {
            format!("{} cannot reach a majority of the voters", status.me)
        }
        None => status.because.sentence.clone(),
    };
    Some(format!("{NOBODY_WRITES}{why}"))
}

/// The warnings that follow from the status alone.
pub fn warnings(status: &ClusterStatus, fault: Option<&str>) -> Vec<String> {
    let breach = |b: &Breach| {
        format!(
            "SAFETY RULE VIOLATED, seen {} times ({}): {}. Save all log files, and follow `quorate \
             alerts runbook two-writers`",
            b.times,
            b.invariant.sentence(),
            b.seen
        )
    };
    let mut warnings: Vec<String> = status.breaches.iter().map(breach).collect();
    warnings.extend(nobody_writes(status));
    if let Some(fault) = fault {
        warnings.push(format!("consensus has stopped on {}: {fault}", status.me));
    }
    let voters = status.voters.len();
    if voters > 0 && voters.is_multiple_of(2) {
        warnings.push(format!(
            "{voters} voters are no safer than {}: add a data node or a witness (`quorate join \
             --witness`)",
            voters - 1
        ));
    }
    if status.leader.is_none() {
        warnings
            .push("this node knows no coordinator: a majority of the voters must be up".to_owned());
    }
    warnings.extend(waiting(status));
    for (name, member) in &status.nodes {
        let Some(word) = &member.status else { continue };
        let failing = word.vitals.failing_statements.iter();
        warnings.extend(failing.map(|failure| format!("PostgreSQL on {name} {failure}")));
        if let Some(ids) = word.vitals.wraparound.as_ref().filter(|_| status.writer == Some(*name))
        {
            warnings.push(format!("{} (`quorate alerts runbook wraparound`)", ids.sentence()));
        }
        if let Some(server) = &word.server
            && !server.pending_restart.is_empty()
        {
            let names = server.pending_restart.join(", ");
            warnings.push(format!(
                "{name}: changes to {names} take effect at PostgreSQL's next restart (`quorate \
                 restart --rolling`)"
            ));
        }
    }
    for (name, member) in &status.nodes {
        let Some(server) = member.status.as_ref().and_then(|s| s.server.as_ref()) else { continue };
        if !server.kept.is_empty() && status.writer != Some(*name) {
            let names = server.kept.join(", ");
            warnings.push(format!(
                "{name} keeps the writer's higher values of {names}. `quorate restart --rolling` \
                 lowers the values on all nodes"
            ));
        }
    }
    warnings.extend(copied(status));
    warnings.extend(altered(status));
    warnings
        .extend(status.nodes.iter().filter_map(|(name, member)| lacks_libraries(*name, member)));
    let problems = status.region.iter().flat_map(RegionSummary::problems);
    warnings.extend(problems.map(|problem| problem.sentence));
    if status.paused {
        warnings.push(
            "automation is paused: no node takes over from a failed writer (`quorate resume`)"
                .to_owned(),
        );
    }
    warnings
}

/// One warning for each node of which a copy was refused.
fn copied(status: &ClusterStatus) -> impl Iterator<Item = String> {
    let mut by_node = BTreeMap::new();
    for word in status.nodes.values().filter_map(|member| member.status.as_ref()) {
        by_node.extend(word.vitals.refused_copies.iter().map(|c| (c.node, c.sentence(word.node))));
    }
    by_node.into_values().map(|found| format!("{found} (`quorate alerts runbook node-copied`)"))
}

/// The warning about settings that `ALTER SYSTEM` has set on some nodes only.
fn altered(status: &ClusterStatus) -> Option<String> {
    let mut by_name: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
    for (name, member) in &status.nodes {
        let altered = member.status.as_ref().and_then(|s| s.vitals.altered.as_ref());
        for parameter in altered.into_iter().flatten() {
            by_name.entry(parameter).or_default().push(*name);
        }
    }
    let set = by_name.iter().map(|(parameter, nodes)| format!("{parameter} on {}", list(nodes)));
    let set = set.collect::<Vec<_>>().join(", ");
    (!set.is_empty()).then(|| {
        format!(
            "ALTER SYSTEM has set {set}, which the next writer may lack. Move each setting to the \
             cluster document ([postgresql]), then run ALTER SYSTEM RESET on each named node"
        )
    })
}

/// The warning about a host that lacks the libraries of extensions.
fn lacks_libraries(name: NodeId, member: &Member) -> Option<String> {
    let missing = &member.status.as_ref()?.vitals.missing_libraries;
    (!missing.is_empty()).then(|| {
        format!(
            "{name} lacks libraries that functions need: {}. The functions fail whenever {name} \
             is the writer. Install the extensions' packages on {name}",
            list(missing)
        )
    })
}

/// The warning that commits wait, as too few copies follow the writer.
fn waiting(status: &ClusterStatus) -> Option<String> {
    let writer = status.writer?;
    let word = status.hears(writer)?.status.as_ref()?.writer.as_ref()?;
    let rule = status.authority.rule()?;
    let holders: BTreeSet<NodeId> = word.standbys.keys().copied().chain([writer]).collect();
    (!rule.is_commit_set(&holders)).then(|| {
        format!(
            "commits wait: new WAL reaches only {}, and the commit rule needs more copies among {}",
            list(holders.intersection(&rule.cohort)),
            list(&rule.cohort),
        )
    })
}

/// The warning that commits reach fewer zones than the cluster document asks for.
pub fn too_few_zones(status: &ClusterStatus, document: &Document) -> Option<String> {
    let wanted = document.copy_zones;
    let there = match &status.authority.rule()?.policy {
        Policy::Zones { zones, .. } => *zones,
        Policy::Copies(_) | Policy::Named { .. } | Policy::WriterOnly => 1,
    };
    (there < wanted).then(|| {
        format!(
            "a commit may reach only {there} of {wanted} zones (copy_zones). Start a standby in \
             another zone, or correct `zone` in a node's quorate.toml"
        )
    })
}

/// Warnings about slots, gaps in their streams, and disks that are nearly full.
pub fn of_slots(status: &ClusterStatus, state: &State) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, member) in &status.nodes {
        let disk = member.status.as_ref().and_then(|s| s.disk.as_ref());
        let Some(disk) = disk.filter(|d| d.level > DiskLevel::Fine) else { continue };
        let sentence = &disk.because.sentence;
        warnings.push(match status.writer == Some(*name) {
            true => format!("{name}, the writer, is low on disk space: {sentence}"),
            // Quorate stops writes only for the writer's disk. PostgreSQL ends on a full standby.
            false => {
                format!(
                    "{name} is low on disk space; its PostgreSQL may stop, but the writer keeps \
                     running. {sentence}"
                )
            }
        });
    }
    let word = status.writer.and_then(|w| status.nodes.get(&w)?.status.as_ref()?.writer.as_ref());
    if let Some(word) = word.filter(|w| w.term == status.term) {
        let slots = &word.slots;
        warnings.extend(slots.worst.iter().map(|t| t.because.sentence.clone()));
        let more = (slots.troubled as usize).saturating_sub(slots.worst.len());
        if more > 0 {
            warnings.push(format!("{more} more slots need attention: `quorate slots`"));
        }
    }
    warnings.extend(crate::slots::gaps(state).into_values().map(|gap| gap.because.sentence));
    warnings
}

/// Warnings about validation queries that failed when they last ran.
pub fn of_validations(state: &State) -> impl Iterator<Item = String> {
    validation::failed(state).into_iter().map(|(name, failure)| {
        format!(
            "validation query {name} failed: {failure}. Fix the cause, then run `quorate validate \
             {name}`"
        )
    })
}
