//! Findings about each node's host and its PostgreSQL.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Scene, of_rule};
use crate::NodeId;
use crate::alert::Rule;
use crate::because::list;
use crate::finding::Finding;
use crate::human_readable::seconds;
use crate::limits::{
    CERTIFICATE_CRITICAL, CERTIFICATE_WARNING, CLOCK_OFFSET_MAX, DISK_CRITICAL_PERCENT,
    DISK_WARNING_PERCENT, IDS_LEFT_CRITICAL,
};
use crate::slots::{DiskLevel, DiskStanding};
use crate::state::WallMillis;
use crate::status::{ServerStatus, Vitals};

const AREA: &str = "hosts";

pub(super) fn find(scene: &Scene<'_>, all: &mut Vec<Finding>) {
    for (node, status) in scene.statuses() {
        let is_writer = scene.view.state.authority.writer == Some(node);
        vitals(node, &status.vitals, all);
        all.extend(certificates(node, &status.vitals, scene.knowledge.at));
        all.extend(status.disk.as_ref().and_then(|standing| disk(node, is_writer, standing)));
        if let Some(server) = &status.server {
            settings(node, is_writer, server, all);
        }
    }
    all.extend(altered(scene));
    all.extend(read_only(scene));
    clocks(scene, all);
}

fn vitals(node: NodeId, vitals: &Vitals, all: &mut Vec<Finding>) {
    if let Some(ids) = &vitals.wraparound {
        let finding = of_rule(AREA, Rule::Wraparound, ids.sentence());
        all.push(if ids.left < IDS_LEFT_CRITICAL { finding.critical() } else { finding });
    }
    for copy in &vitals.refused_copies {
        all.push(of_rule(AREA, Rule::NodeCopied, copy.sentence(node)).about(copy.node));
    }
    if !vitals.failing_statements.is_empty() {
        let sentence = format!("PostgreSQL on {node} {}", vitals.failing_statements.join("; and "));
        let remedy = "Remove the cause that PostgreSQL names. Quorate keeps trying";
        all.push(Finding::new(AREA, "statements-fail", sentence).about(node).remedy(remedy));
    }
    if !vitals.missing_libraries.is_empty() {
        let sentence = format!(
            "{node} lacks libraries that functions or settings need: {}. Statements, logins or \
             PostgreSQL's next start may fail there",
            list(&vitals.missing_libraries)
        );
        let remedy = format!("Install the extensions' packages on {node}");
        all.push(Finding::new(AREA, "missing-libraries", sentence).about(node).remedy(remedy));
    }
}

/// One finding for both certificates. The one that expires first decides the severity.
fn certificates(node: NodeId, vitals: &Vitals, at: WallMillis) -> Option<Finding> {
    let known = [("applications", vitals.front_until), ("other nodes", vitals.certificate_until)];
    let left = known.into_iter().filter_map(|(whom, until)| {
        let left = Duration::from_millis(until?.saturating_sub(at));
        (left < CERTIFICATE_WARNING).then_some((whom, left))
    });
    let left: Vec<_> = left.collect();
    let least = left.iter().map(|(_, left)| *left).min()?;
    let sentences = left.iter().map(|(whom, left)| match left.is_zero() {
        true => format!("{node}'s certificate for {whom} has expired"),
        false => format!("{node}'s certificate for {whom} expires in {}", seconds(*left)),
    });
    let sentence = sentences.collect::<Vec<_>>().join("; ");
    let finding = of_rule(AREA, Rule::CertificateExpiry, sentence).about(node);
    Some(if least < CERTIFICATE_CRITICAL { finding.critical() } else { finding })
}

/// A disk is short of space by its free share, or by the limits in the cluster document.
fn disk(node: NodeId, is_writer: bool, standing: &DiskStanding) -> Option<Finding> {
    let free = standing.disk.free.saturating_mul(100).checked_div(standing.disk.total)?;
    let why = &standing.because.sentence;
    let sentence = match standing.level {
        DiskLevel::Fine if free >= DISK_WARNING_PERCENT => return None,
        DiskLevel::Fine => {
            format!("only {free} % of {node}'s disk is free ({} MB)", standing.disk.free >> 20)
        }
        _ if is_writer => format!("{node}, the writer, is low on disk space: {why}"),
        _ => format!("{node} is low on disk space, and its PostgreSQL may stop: {why}"),
    };
    let finding = of_rule(AREA, Rule::Disk, sentence).about(node);
    Some(if free < DISK_CRITICAL_PERCENT { finding.critical() } else { finding })
}

fn settings(node: NodeId, is_writer: bool, server: &ServerStatus, all: &mut Vec<Finding>) {
    if !server.unsafe_settings.is_empty() {
        let sentence = format!(
            "PostgreSQL on {node} runs with an unsafe value of {}, so acknowledged commits may be \
             lost. Restart Quorate on {node}",
            list(&server.unsafe_settings)
        );
        all.push(of_rule(AREA, Rule::ClusterDegraded, sentence).about(node));
    }
    if !server.pending_restart.is_empty() {
        let names = server.pending_restart.join(", ");
        let sentence =
            format!("{node}: changes to {names} take effect at PostgreSQL's next restart");
        let remedy = "Run `quorate restart --rolling`";
        all.push(Finding::new(AREA, "restart-pending", sentence).about(node).remedy(remedy));
    }
    if !server.kept.is_empty() && !is_writer {
        let sentence =
            format!("{node} keeps the writer's higher values of {}", server.kept.join(", "));
        let remedy = "`quorate restart --rolling` lowers the values on all nodes";
        all.push(Finding::new(AREA, "settings-kept", sentence).about(node).remedy(remedy));
    }
}

fn read_only(scene: &Scene<'_>) -> Option<Finding> {
    let mut settings = scene.document.postgresql.iter();
    let (name, value) =
        settings.find(|(name, _)| name.eq_ignore_ascii_case("default_transaction_read_only"))?;
    // PostgreSQL accepts any unambiguous beginning of a word.
    let value = value.to_ascii_lowercase();
    let is_on = value == "on" || value.starts_with(['t', 'y', '1']);
    let sentence = format!("{name} is on in the cluster document, so writes fail with 25006");
    let remedy = format!("Run `quorate config unset postgresql.{name}` unless you intend that");
    is_on.then(|| Finding::new(AREA, "read-only", sentence).remedy(remedy))
}

/// Settings that `ALTER SYSTEM` has set. They stay on their node.
fn altered(scene: &Scene<'_>) -> Option<Finding> {
    let mut by_name: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
    for (node, status) in scene.statuses() {
        for parameter in status.vitals.altered.iter().flatten() {
            by_name.entry(parameter).or_default().push(node);
        }
    }
    let set = by_name.iter().map(|(parameter, nodes)| format!("{parameter} on {}", list(nodes)));
    let set = set.collect::<Vec<_>>().join(", ");
    let sentence = format!("ALTER SYSTEM has set {set}, which the next writer may lack");
    let remedy = "Move each setting to the cluster document ([postgresql]), then run ALTER SYSTEM \
                  RESET on each named node";
    (!set.is_empty()).then(|| Finding::new(AREA, "alter-system", sentence).remedy(remedy))
}

/// The median of the wall clocks counts as right, so that every node finds the same wrong one. If
/// two halves differ, this node's half counts as right.
fn clocks(scene: &Scene<'_>, all: &mut Vec<Finding>) {
    let view = scene.view;
    let walls = scene.statuses().filter_map(|(node, status)| {
        let age = view.now.since(view.peers.get(&node)?.heard?);
        // On a lossy link, a report may have been under way for seconds.
        if !status.symptoms.packet_loss.is_empty() {
            return None;
        }
        Some((node, Duration::from_millis(status.vitals.wall? + status.age_ms) + age))
    });
    let walls: BTreeMap<NodeId, Duration> = walls.collect();
    let mut sorted: Vec<Duration> = walls.values().copied().collect();
    sorted.sort_unstable();
    let Some(high) = sorted.get(sorted.len() / 2).copied() else { return };
    let low = sorted[(sorted.len() - 1) / 2];
    let right = walls.get(&view.me).map_or(high, |mine| *mine.clamp(&low, &high));
    for (node, wall) in walls {
        let offset = wall.abs_diff(right);
        if offset > CLOCK_OFFSET_MAX {
            let side = if wall > right { "ahead of" } else { "behind" };
            let sentence =
                format!("{node}'s wall clock is {} {side} the other nodes'", seconds(offset));
            all.push(of_rule(AREA, Rule::Clock, sentence).about(node));
        }
    }
}
