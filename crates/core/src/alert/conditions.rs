//! Conditions for alerts, found in the nodes' statuses.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::RegionProblem;
use super::failovers::{self, Failover};
use super::{Key, Rule, Severity};
use crate::authority::Phase;
use crate::because::list;
use crate::contract::Action;
use crate::coordinator::{ClusterView, Peer};
use crate::document::{Document, Timing};
use crate::drill::LastRestore;
use crate::human_readable::{bytes, seconds};
use crate::limits::{
    ARCHIVE_LATE, CERTIFICATE_CRITICAL, CERTIFICATE_WARNING, CLOCK_OFFSET_MAX,
    DISK_CRITICAL_PERCENT, DISK_WARNING_PERCENT, NODE_SILENT,
};
use crate::slots::{DiskLevel, Level, Next};
use crate::state::{NodeKind, WallMillis};
use crate::status::{Doing, NodeStatus, Vitals, WriterStatus};
use crate::{Because, NodeId, Policy, observed, validation};

/// A condition that may become an alert.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Condition {
    /// Its severity.
    pub severity: Severity,
    /// The problem, as one sentence.
    pub sentence: String,
}

/// The conditions found so far.
struct Found(BTreeMap<Key, Condition>);

impl Found {
    fn add(&mut self, rule: Rule, subject: impl ToString, severity: Severity, sentence: String) {
        let key = Key { rule, subject: subject.to_string() };
        self.0.insert(key, Condition { severity, sentence });
    }

    fn of_cluster(&mut self, rule: Rule, severity: Severity, sentence: impl Into<String>) {
        self.add(rule, "", severity, sentence.into());
    }
}

/// All present conditions, as this node sees them. `at` is its wall clock, and `because` the
/// coordinator's last decision.
pub fn conditions(
    view: &ClusterView<'_>,
    at: WallMillis,
    because: &Because,
) -> BTreeMap<Key, Condition> {
    let mut found = Found(BTreeMap::new());
    if view.state.cluster_id.is_empty() {
        return found.0;
    }
    let document = view.state.document();
    let writer = writer(view);
    authority(view, at, writer, because, &mut found);
    copies(view, &document, writer, &mut found);
    slots(view, writer, &mut found);
    clocks(view, &mut found);
    region(writer, &mut found);
    if document.archive.to.is_some() {
        backups(view, (&document, at), writer, &mut found);
    }
    for (name, sentence) in validation::failed(view.state) {
        found.add(Rule::ValidationFailed, name, Severity::Critical, sentence);
    }
    for (node, member) in &view.state.nodes {
        let peer = view.peers.get(node).cloned().unwrap_or_default();
        if !is_heard(view, *node, &peer) {
            let sentence = silence(view, &peer);
            found.add(Rule::NodeDown, node, Severity::Warning, sentence);
            continue;
        }
        let Some(status) = &peer.status else { continue };
        vitals(*node, status, at, &mut found);
        if !status.backups.damaged.is_empty() {
            let pages = list(&status.backups.damaged);
            let sentence = format!("a backup found a wrong checksum on {node} in {pages}");
            found.add(Rule::PageDamaged, node, Severity::Critical, sentence);
        }
        if let Some(sentence) = endangered(status) {
            found.add(Rule::ClusterDegraded, node, Severity::Warning, sentence);
        }
        if let Some(sentence) = unarchived(status).or_else(|| lacks_wal(status, &document)) {
            found.add(Rule::ArchiveBehind, node, Severity::Warning, sentence);
        }
        if member.kind == NodeKind::Data && writer.is_some_and(|(w, _)| w != *node) {
            follows(view, *node, writer, &mut found);
        }
    }
    found.0
}

/// The condition `no-majority`, which a node reports itself if it knows no leader of consensus. All
/// other alerts come from the leader.
pub fn no_majority(view: &ClusterView<'_>) -> Condition {
    let heard = |n: &NodeId| view.peers.get(n).is_some_and(|peer| is_heard(view, *n, peer));
    let silent: Vec<NodeId> = view.voters.iter().copied().filter(|n| !heard(n)).collect();
    let me = view.me;
    let sentence = match silent.is_empty() {
        true => format!("{me} receives heartbeats from all voters, but they have no coordinator"),
        false => format!(
            "{me} cannot reach {}. No client can write and Quorate sends no other alert, \
             unless the unreachable voters choose a coordinator",
            list(&silent)
        ),
    };
    Condition { severity: Severity::Critical, sentence }
}

/// The writer that serves clients, and its status.
fn writer<'a>(view: &'a ClusterView<'_>) -> Option<(NodeId, &'a WriterStatus)> {
    let authority = &view.state.authority;
    let node = authority.writer.filter(|_| authority.phase == Phase::Serving)?;
    let peer = view.peers.get(&node)?;
    let word = peer.status.as_ref()?.writer.as_ref()?;
    let serves = word.serving && word.term == authority.term && is_heard(view, node, peer);
    serves.then_some((node, word))
}

fn is_heard(view: &ClusterView<'_>, node: NodeId, peer: &Peer) -> bool {
    node == view.me
        || !peer.gone && peer.heard.is_some_and(|heard| view.now.since(heard) < NODE_SILENT)
}

fn silence(view: &ClusterView<'_>, peer: &Peer) -> String {
    match (peer.gone, peer.heard) {
        (true, _) => "the node's host is up, but Quorate is not running there".to_owned(),
        (false, None) => "the node has not sent a heartbeat yet".to_owned(),
        (false, Some(heard)) => {
            format!("the node's last heartbeat was {} ago", seconds(view.now.since(heard)))
        }
    }
}

fn authority(
    view: &ClusterView<'_>,
    at: WallMillis,
    writer: Option<(NodeId, &WriterStatus)>,
    because: &Because,
    found: &mut Found,
) {
    if writer.is_none() {
        let sentence = opening(view).unwrap_or_else(|| because.sentence.clone());
        found.of_cluster(Rule::WriterDown, Severity::Critical, sentence);
    }
    for Failover { term, moved, sentence } in failovers::recent(view.state, at) {
        let severity = if moved { Severity::Warning } else { Severity::Info };
        found.add(Rule::FailoverHappened, format!("term {term}"), severity, sentence);
    }
    let voters = view.voters.len();
    if voters > 0 && voters.is_multiple_of(2) {
        let sentence = format!("{voters} voters are no safer than {}", voters - 1);
        found.of_cluster(Rule::EvenVoters, Severity::Warning, sentence);
    }
    if view.state.paused {
        let sentence = "Quorate will not replace a failed writer until you run `quorate resume`";
        found.of_cluster(Rule::AutomationPaused, Severity::Warning, sentence);
    }
    let versions: BTreeSet<&str> = view
        .peers
        .iter()
        .filter(|(n, p)| view.state.nodes.contains_key(n) && is_heard(view, **n, p))
        .filter_map(|(_, p)| Some(p.status.as_ref()?.version.as_str()))
        .filter(|version| !version.is_empty())
        .collect();
    if versions.len() > 1 {
        let sentence = format!("nodes run versions {}", list(&versions));
        found.of_cluster(Rule::VersionSkew, Severity::Warning, sentence);
    }
}

/// Why the elected writer does not serve yet.
fn opening(view: &ClusterView<'_>) -> Option<String> {
    let authority = &view.state.authority;
    let node = authority.writer.filter(|_| authority.phase != Phase::Electing)?;
    let peer = view.peers.get(&node).filter(|peer| is_heard(view, node, peer))?;
    let status = peer.status.as_ref()?;
    let term = authority.term;
    let why = &status.because.sentence;
    Some(format!("{node} won the election for term {term}, but does not serve yet. Cause: {why}"))
}

/// Checks the copies of commits, and the standbys' contracts.
fn copies(
    view: &ClusterView<'_>,
    document: &Document,
    writer: Option<(NodeId, &WriterStatus)>,
    found: &mut Found,
) {
    let (Some((writer, word)), Some(rule)) = (writer, view.state.authority.rule()) else { return };
    let holders: BTreeSet<NodeId> = word.standbys.keys().copied().chain([writer]).collect();
    if !rule.is_commit_set(&holders) {
        let sentence = format!(
            "new WAL reaches only {}, and the commit rule needs more copies among {}",
            list(holders.intersection(&rule.cohort)),
            list(&rule.cohort)
        );
        found.of_cluster(Rule::CommitsWait, Severity::Critical, sentence);
    }
    let counts = |n: &NodeId| document.node(*n).counts(document.timing);
    let able = view.state.data_nodes().filter(counts).count() as u8;
    let wanted = match document.timing {
        Timing::Quorum | Timing::Sync => document.copies.min(able),
        Timing::SemiSync => 2.min(able),
        Timing::Async => 1,
    };
    let there = match &rule.policy {
        Policy::Copies(n) | Policy::Named { copies: n, .. } | Policy::Zones { copies: n, .. } => *n,
        Policy::WriterOnly => 1,
    };
    if there < wanted {
        let sentence = format!("commits now need only {there} of the {wanted} configured copies");
        found.of_cluster(Rule::ClusterDegraded, Severity::Warning, sentence);
    }
    // A lost node has its own alert. Its lag matters only if the contract asks for a critical
    // alert.
    let reported = |node: NodeId, severity| {
        let peer = view.peers.get(&node);
        severity == Severity::Critical || peer.is_some_and(|peer| is_heard(view, node, peer))
    };
    for (node, severity, sentence) in late(document, word).filter(|(n, s, _)| reported(*n, *s)) {
        found.add(Rule::LagOverContract, node, severity, sentence);
    }
}

/// Checks slots, and the free space on the writer's disk.
fn slots(view: &ClusterView<'_>, writer: Option<(NodeId, &WriterStatus)>, found: &mut Found) {
    for (name, record) in &view.state.slots {
        if let Some(gap) = &record.gap {
            found.add(Rule::SlotGap, name, Severity::Critical, gap.because.sentence.clone());
        }
    }
    let Some((node, word)) = writer else { return };
    for trouble in &word.slots.worst {
        let (rule, severity) = match trouble.level {
            // Quorate drops the slot in a moment, and its gap has an alert of its own.
            Level::Over if trouble.next == Next::Drop => (Rule::SlotOverBudget, Severity::Warning),
            Level::Over | Level::Lost => (Rule::SlotOverBudget, Severity::Critical),
            Level::Near | Level::Late => (Rule::SlotNearBudget, Severity::Warning),
            Level::Unknown => (Rule::SlotUnknown, Severity::Warning),
            Level::Fine => continue,
        };
        found.add(rule, &trouble.slot, severity, trouble.because.sentence.clone());
    }
    let disk = view.peers.get(&node).and_then(|p| p.status.as_ref()?.disk.as_ref());
    if let Some(disk) = disk.filter(|d| d.level == DiskLevel::Full) {
        let sentence = disk.because.sentence.clone();
        found.add(Rule::WritesStopped, node, Severity::Critical, sentence);
    }
}

/// Checks the writer's report about its region.
fn region(writer: Option<(NodeId, &WriterStatus)>, found: &mut Found) {
    let Some(region) = writer.and_then(|(_, word)| word.region.as_ref()) else { return };
    for RegionProblem { rule, subject, sentence } in region.problems() {
        let is_removed = sentence == RegionProblem::REMOVED;
        let severity = if is_removed { Severity::Critical } else { Severity::Warning };
        found.add(rule, subject, severity, sentence);
    }
}

/// Checks that the archive has the backups that it needs, and that the last drill restored one.
fn backups(
    view: &ClusterView<'_>,
    (document, at): (&Document, WallMillis),
    writer: Option<(NodeId, &WriterStatus)>,
    found: &mut Found,
) {
    if let Some(drill) = LastRestore::of(view.state.valid_drills()).filter(|drill| !drill.passed) {
        let sentence = format!("the restore drill {}", drill.sentence);
        found.of_cluster(Rule::RestoreFailed, Severity::Critical, sentence);
    }
    if let Some(sentence) = writer.and_then(|(_, word)| word.folder.as_ref()?.conflict.as_ref()) {
        found.of_cluster(Rule::ArchiveConflict, Severity::Critical, sentence);
    }
    let Some(coverage) = writer.and_then(|(_, word)| word.coverage) else { return };
    let Some(missing) = coverage.missing(&document.backup, at) else { return };
    let copies = |(node, peer): (&NodeId, &Peer)| {
        is_heard(view, *node, peer) && peer.status.as_ref().is_some_and(|s| s.copying.is_some())
    };
    let (severity, sentence) = match (coverage.since, view.peers.iter().any(copies)) {
        // The backup of a large database takes hours.
        (Some(_), true) => return,
        (Some(_), false) => (Severity::Warning, missing),
        (None, true) => (Severity::Warning, format!("{missing}; a backup is running")),
        (None, false) => (Severity::Critical, missing),
    };
    found.of_cluster(Rule::BackupMissing, severity, sentence);
}

/// Checks whether a standby follows the writer.
fn follows(
    view: &ClusterView<'_>,
    node: NodeId,
    writer: Option<(NodeId, &WriterStatus)>,
    found: &mut Found,
) {
    let (Some((_, word)), Some(status)) = (writer, observed::word(view, node)) else { return };
    let fed = word.standbys.contains_key(&node) || status.upstream.is_some();
    if status.doing != Doing::Following || !fed {
        found.add(Rule::ReplicationBroken, node, Severity::Warning, status.because.sentence);
    }
}

/// Checks a node's host, and the broken invariants that the node has seen.
fn vitals(node: NodeId, status: &NodeStatus, at: WallMillis, found: &mut Found) {
    let vitals = &status.vitals;
    for invariant in &vitals.breaches {
        let sentence = format!("{node} reports a violated safety rule: {}", invariant.sentence());
        // Each invariant has its own alert, so that a second one is reported, too.
        let subject = format!("{node}/{}", invariant.as_str());
        found.add(Rule::TwoWriters, subject, Severity::Critical, sentence);
    }
    if let Some(ids) = &vitals.wraparound {
        let is_critical = ids.left < crate::limits::IDS_LEFT_CRITICAL;
        let severity = if is_critical { Severity::Critical } else { Severity::Warning };
        found.of_cluster(Rule::Wraparound, severity, ids.sentence());
    }
    for copy in &vitals.refused_copies {
        found.add(Rule::NodeCopied, copy.node, Severity::Warning, copy.sentence(node));
    }
    certificates(node, vitals, at, found);
    let disk = status.disk.as_ref().map(|standing| standing.disk);
    if let Some(space) = disk.filter(|disk| disk.total > 0) {
        let free = space.free.saturating_mul(100) / space.total;
        let severity = match free {
            _ if free < DISK_CRITICAL_PERCENT => Some(Severity::Critical),
            _ if free < DISK_WARNING_PERCENT => Some(Severity::Warning),
            _ => None,
        };
        if let Some(severity) = severity {
            let megabytes = space.free / (1024 * 1024);
            let sentence = format!("only {free} % of the node's disk is free ({megabytes} MB)");
            found.add(Rule::Disk, node, severity, sentence);
        }
    }
}

/// Checks a node's certificates. The one that expires first decides the severity.
fn certificates(node: NodeId, vitals: &Vitals, at: WallMillis, found: &mut Found) {
    let known = [
        ("the certificate for applications", vitals.front_until),
        ("the node's certificate for other nodes", vitals.certificate_until),
    ];
    let left = known.into_iter().filter_map(|(which, until)| {
        let left = Duration::from_millis(until?.saturating_sub(at));
        (left < CERTIFICATE_WARNING).then_some((which, left))
    });
    let left: Vec<_> = left.collect();
    let Some(least) = left.iter().map(|(_, left)| *left).min() else { return };
    let severity =
        if least < CERTIFICATE_CRITICAL { Severity::Critical } else { Severity::Warning };
    let sentences = left.iter().map(|(which, left)| match left.is_zero() {
        true => format!("{which} has expired"),
        false => format!("{which} expires in {}", seconds(*left)),
    });
    let sentence = sentences.collect::<Vec<_>>().join("; ");
    found.add(Rule::CertificateExpiry, node, severity, sentence);
}

/// Unsafe settings of a server, as a sentence.
fn endangered(status: &NodeStatus) -> Option<String> {
    let settings = status.server.as_ref().map(|server| &server.unsafe_settings)?;
    let sentence = || {
        format!(
            "PostgreSQL runs with an unsafe value of {}, so acknowledged commits may be lost. \
             Restart Quorate on the affected node",
            list(settings)
        )
    };
    (!settings.is_empty()).then(sentence)
}

/// A problem with a server's WAL archiving, as a sentence.
fn unarchived(status: &NodeStatus) -> Option<String> {
    let archive = status.server.as_ref()?.archive?;
    let oldest = Duration::from_millis(archive.oldest_ms);
    if oldest <= ARCHIVE_LATE {
        return None;
    }
    let waits = match archive.waiting {
        1 => "a WAL segment has waited to be archived".to_owned(),
        n => format!("{n} WAL segments are waiting to be archived, the oldest"),
    };
    let why = match archive.failing {
        true => "the last attempt failed",
        false => "no attempt failed: archive_command is too slow or missing",
    };
    Some(format!("{waits} for {}; {why}", seconds(oldest)))
}

/// The alert text if the cluster's own archive lags by more than its interval plus `ARCHIVE_LATE`.
fn lacks_wal(status: &NodeStatus, document: &Document) -> Option<String> {
    let archived = status.writer.as_ref()?.archived.as_ref()?;
    let late = Duration::from_millis(archived.since_ms);
    let why = archived.error.as_deref().unwrap_or("the archive is too slow, or does not answer");
    (late > ARCHIVE_LATE + Duration::from_millis(document.archive.every_ms))
        .then(|| format!("the archive lacks the last {} of WAL: {why}", seconds(late)))
}

/// Checks the nodes' wall clocks. The median counts as right, so that one wrong clock is found
/// wherever the coordinator runs. If two halves differ, the coordinator's half counts as right.
fn clocks(view: &ClusterView<'_>, found: &mut Found) {
    let shown = |(node, peer): (&NodeId, &Peer)| {
        let heard = peer.heard.filter(|_| is_heard(view, *node, peer))?;
        let wall = Duration::from_millis(peer.status.as_ref()?.vitals.wall?);
        view.state.nodes.contains_key(node).then_some((*node, wall + view.now.since(heard)))
    };
    let walls: BTreeMap<NodeId, Duration> = view.peers.iter().filter_map(shown).collect();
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
                format!("the node's wall clock is {} {side} the other nodes'", seconds(offset));
            found.add(Rule::Clock, node, Severity::Warning, sentence);
        }
    }
}

/// Broken contracts, as the writer reports them, with the effects of their actions.
fn late(
    document: &Document,
    word: &WriterStatus,
) -> impl Iterator<Item = (NodeId, Severity, String)> {
    word.lags.iter().filter(|(_, lag)| lag.broken_ms.is_some()).map(|(node, lag)| {
        let contract = document.node(*node).contract();
        let severity = match contract.action {
            Action::Page => Severity::Critical,
            Action::RouteToWriter | Action::WarnReader | Action::PauseConsumers | Action::None => {
                Severity::Warning
            }
        };
        let late = Duration::from_millis(lag.replay_ms);
        let lag_now = format!("replication lag is {} ({})", seconds(late), bytes(lag.bytes));
        let limits = contract.words();
        let (standing, until) = match contract.recovers(late, lag.bytes) {
            None => (format!(", more than the standby's contract allows ({limits})"), ""),
            Some(recovers) => {
                (format!(". The standby {recovers} ({limits})"), " until the standby recovers")
            }
        };
        let effect = match contract.action {
            Action::RouteToWriter => format!("Reads go elsewhere{until}"),
            Action::WarnReader => format!("The standby's clients get warnings{until}"),
            Action::PauseConsumers => format!("Logical consumers wait{until}"),
            Action::Page | Action::None => "The standby continues to answer reads".to_owned(),
        };
        let sentence = format!("{lag_now}{standing}. {effect}");
        (*node, severity, sentence)
    })
}
