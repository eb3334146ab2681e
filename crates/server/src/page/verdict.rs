//! Judges the cluster: one sentence about the whole, and a list of problems. Pure.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_agent::cluster_status::NOBODY_WRITES;
use quorate_api::status::{self as operate, ClusterStatus, Member, SILENT_MS, Stage};
use quorate_core::NodeId;
use quorate_core::alert::{Alert, RegionProblem, Rule};
use quorate_core::because::list;
use quorate_core::contract::Action;
use quorate_core::human_readable::seconds;
use quorate_core::state::NodeKind;
use quorate_core::status::Doing;

use super::checks::level;
use super::picture::Picture;
use crate::markup;
use crate::markup::Level;

/// A problem, or a change in progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Trouble {
    /// How urgent it is.
    pub level: Level,
    /// A description, with a remedy if there is a simple one.
    pub text: String,
}

/// The judgement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Verdict {
    /// The level of the most urgent trouble.
    pub level: Level,
    /// One sentence about the whole cluster.
    pub sentence: String,
    /// The most urgent first.
    pub troubles: Vec<Trouble>,
}

/// Judges a cluster. Each problem appears once, even if several sources report it.
pub(super) fn verdict(picture: &Picture) -> Verdict {
    let status = &picture.status;
    let mut troubles = Vec::new();
    let mut add = |level, text: String| troubles.push(Trouble { level, text });
    let writer = operate::writes(status);
    // The elected node, while it does not serve clients yet.
    let next = status.writer.filter(|n| writer.is_none() && is_heard(status, *n));
    if writer.is_none() {
        add(Level::Critical, nobody_writes(status, next));
    }
    // The breaches of invariants come first among the warnings.
    for (i, warning) in status.warnings.iter().enumerate() {
        let critical = i < status.breaches.len()
            || warning.starts_with("commits wait")
            || warning == RegionProblem::REMOVED;
        if !warning.starts_with(NOBODY_WRITES) {
            add(if critical { Level::Critical } else { Level::Warning }, warning.clone());
        }
    }
    for (name, member) in &status.nodes {
        // `nobody_writes` describes the elected node, and implies that standbys get no WAL.
        let implied = next == Some(*name) || (writer.is_none() && lacks_feed(member));
        if let Some((level, text)) = member_trouble(*name, member).filter(|_| !implied) {
            add(level, text);
        }
        // A lost node is late too. That needs a mention only if its contract says to call somebody.
        let matters =
            |(level, _): &(Level, String)| *level == Level::Critical || is_heard(status, *name);
        if let Some((level, text)) = broken_contract(*name, member).filter(matters) {
            add(level, text);
        }
    }
    for told in status.alerts.iter().filter(|a| a.stage == Stage::Firing) {
        if !is_covered(told.alert.key.rule) {
            let Alert { key, severity, sentence, .. } = &told.alert;
            let about = match key.subject.as_str() {
                "" => String::new(),
                subject => format!("{subject}: "),
            };
            let since = markup::time(told.alert.since);
            let text = format!("{about}{sentence} (alert {} since {since} UTC)", key.rule);
            // Alerts about a past event end by themselves.
            add(if key.rule.is_event() { Level::Notice } else { level(*severity) }, text);
        }
    }
    let others = data_nodes(status).filter(|n| status.writer != Some(*n)).count();
    if writer.is_some() && others > 0 && !status.candidates.iter().any(|c| c.eligible) {
        add(Level::Warning, "no standby can take over if the writer fails".to_owned());
    }
    if let Some(drill) = &picture.running {
        let (id, conductor) = (drill.id, drill.conductor);
        let text =
            format!("the drill {} is running (number {id}, run by {conductor})", drill.drill);
        add(Level::Notice, text);
    }
    if let Some(plan) = &status.authority.switchover {
        let to = plan.target.map_or("the best standby".to_owned(), |n| n.to_string());
        add(Level::Notice, format!("a switchover to {to} is under way"));
    }
    troubles.sort_by_key(|t| std::cmp::Reverse(t.level));
    let worst = troubles.first().map_or(Level::Good, |t| t.level);
    Verdict { level: worst, sentence: sentence(status, writer, worst, &troubles), troubles }
}

/// Whether a node reports to this one.
pub(super) fn is_heard(status: &ClusterStatus, name: NodeId) -> bool {
    status.nodes.get(&name).is_some_and(operate::is_heard)
}

/// Why no node accepts writes. `next` is the node that was elected, if it reports.
fn nobody_writes(status: &ClusterStatus, next: Option<NodeId>) -> String {
    let report = next.and_then(|n| Some((n, status.nodes.get(&n)?.status.as_ref()?)));
    match (report, status.writer) {
        (Some((n, report)), _) => {
            let (state, why) = (report.doing.as_str(), &report.because.sentence);
            format!("{n} is becoming the writer of term {}. {n} is {state}: {why}", status.term)
        }
        // The coordinator still reports that this writer serves: it has not noticed the loss yet.
        (None, Some(writer)) if status.because.rule == "serving" => {
            format!("the writer {writer} has just stopped sending heartbeats")
        }
        (None, None) if status.is_cut_off() => format!(
            "{} cannot reach a majority of the voters: the other nodes may have a writer",
            status.me
        ),
        (None, _) => status.because.sentence.clone(),
    }
}

/// The sentence about the whole cluster while no node accepts writes, as far as this node knows.
fn no_writer(status: &ClusterStatus) -> String {
    if status.is_cut_off() {
        return "This node is cut off, and does not know which node takes writes.".to_owned();
    }
    let Some(writer) = status.writer else {
        return "No node takes writes: an election is under way.".to_owned();
    };
    if is_heard(status, writer) {
        return format!("No node takes writes: {writer} is becoming the writer.");
    }
    let gone = status.nodes.get(&writer).is_none_or(|m| m.gone);
    let lost = match gone {
        true => format!("No node takes writes: the writer {writer} is down"),
        false => format!("Probably no node takes writes: the writer {writer} is silent"),
    };
    match (status.paused, gone) {
        (true, _) => format!("{lost}, and automation is paused."),
        (false, true) => format!("{lost}, and another node should take over."),
        (false, false) => format!("{lost}."),
    }
}

/// Whether the page reports this problem anyway, without the alert.
fn is_covered(rule: Rule) -> bool {
    match rule {
        Rule::WriterDown
        | Rule::TwoWriters
        | Rule::NodeDown
        | Rule::ReplicationBroken
        | Rule::LagOverContract
        | Rule::CommitsWait
        | Rule::EvenVoters
        | Rule::AutomationPaused
        | Rule::SlotNearBudget
        | Rule::SlotUnknown
        | Rule::SlotGap
        | Rule::RegionLag
        | Rule::RegionClock
        | Rule::RegionAttention => true,
        Rule::FailoverHappened
        | Rule::NoMajority
        | Rule::ClusterDegraded
        | Rule::Disk
        | Rule::CertificateExpiry
        | Rule::Clock
        | Rule::VersionSkew
        | Rule::WritesStopped
        | Rule::SlotOverBudget
        | Rule::ValidationFailed
        | Rule::ArchiveBehind
        | Rule::ArchiveConflict
        | Rule::BackupMissing
        | Rule::PageDamaged
        | Rule::NodeCopied
        | Rule::Wraparound
        | Rule::RestoreFailed => false,
    }
}

fn sentence(
    status: &ClusterStatus,
    writer: Option<NodeId>,
    level: Level,
    troubles: &[Trouble],
) -> String {
    let Some(writer) = writer else {
        return no_writer(status);
    };
    let some = |noun: &str| match troubles.iter().filter(|t| t.level == level).count() {
        1 => format!("is one {noun}"),
        n => format!("are {n} {noun}s"),
    };
    match level {
        Level::Good => {
            let followers: BTreeSet<NodeId> = data_nodes(status).filter(|n| *n != writer).collect();
            let stream = if followers.len() == 1 { "streams" } else { "stream" };
            match followers.len() {
                0 => format!("All is well: {writer} writes. There is no standby."),
                1..=4 => format!("All is well: {writer} writes, {} {stream}.", list(&followers)),
                n => format!("All is well: {writer} writes, {n} standbys stream."),
            }
        }
        Level::Notice => format!("All is well: {writer} writes. There {}.", some("note")),
        Level::Warning => format!("{writer} writes, but there {}.", some("warning")),
        Level::Critical => format!("{writer} writes, but there {}.", some("critical problem")),
    }
}

/// The nodes that hold data, so all but witnesses.
pub(super) fn data_nodes(status: &ClusterStatus) -> impl Iterator<Item = NodeId> + '_ {
    status.nodes.iter().filter(|(_, m)| m.node.kind == NodeKind::Data).map(|(n, _)| *n)
}

/// The state of a node, as in `quorate status`, and how urgent it is.
pub(super) fn state(member: &Member) -> (Level, &'static str) {
    match (member.gone, member.heard_ms, member.status.as_ref()) {
        (true, _, _) => (Level::Warning, "gone"),
        (_, None, _) | (_, _, None) => (Level::Warning, "never heard"),
        (_, Some(ms), _) if ms > SILENT_MS => (Level::Warning, "silent"),
        (_, _, Some(s)) => (concern(s.doing), s.doing.as_str()),
    }
}

fn concern(doing: Doing) -> Level {
    match doing {
        Doing::Witness | Doing::Writing | Doing::Following => Level::Good,
        Doing::Starting
        | Doing::Recovering
        | Doing::Freezing
        | Doing::Frozen
        | Doing::Promoting
        | Doing::Opening
        | Doing::Cloning
        | Doing::Rewinding => Level::Notice,
        Doing::Detached | Doing::Fenced => Level::Warning,
        Doing::Broken => Level::Critical,
    }
}

/// Whether a node reports that it receives no WAL.
fn lacks_feed(member: &Member) -> bool {
    state(member).1 == Doing::Detached.as_str()
}

fn member_trouble(name: NodeId, member: &Member) -> Option<(Level, String)> {
    let (level, word) = state(member);
    if level == Level::Good {
        return None;
    }
    let status = member.status.as_ref();
    let text = match (member.gone, member.heard_ms) {
        (true, _) => format!("{name} is gone: its host answers, but Quorate is not running"),
        (_, None) => format!("{name} has never sent a heartbeat to this node"),
        (_, Some(ms)) if ms > SILENT_MS => {
            format!("{name} has been silent for {}", about(ms))
        }
        // This rule's sentence only says whom it follows.
        _ if lacks_feed(member) && status.is_some_and(|s| s.because.rule == "following") => {
            format!("{name} receives no WAL")
        }
        _ => {
            let why = status.map_or("", |s| s.because.sentence.as_str());
            let progress = status.and_then(|s| s.progress.as_ref());
            let progress = progress.map_or(String::new(), |p| format!(" ({p})"));
            match why.starts_with(word) {
                true => format!("{name} is {why}{progress}"),
                false => format!("{name} is {word}: {why}{progress}"),
            }
        }
    };
    Some((level, text))
}

/// A duration, rounded so that the text changes rarely: screen readers announce each change.
fn about(ms: u64) -> String {
    let whole = match ms {
        0..1000 => ms,
        1000..10_000 => ms / 1000 * 1000,
        _ => ms / 10_000 * 10_000,
    };
    seconds(Duration::from_millis(whole))
}

fn broken_contract(name: NodeId, member: &Member) -> Option<(Level, String)> {
    let lag = member.lag.filter(|lag| lag.broken_ms.is_some())?;
    let level =
        if member.contract.action == Action::Page { Level::Critical } else { Level::Warning };
    let more = if lag.or_more { " or more" } else { "" };
    let why =
        member.late_because.as_ref().map_or(String::new(), |c| format!(". Cause: {}", c.evidence));
    let (limits, late) = (member.contract.words(), about(lag.replay_ms));
    let recovers = member.contract.recovers(Duration::from_millis(lag.replay_ms), lag.bytes);
    let text = match recovers {
        None => {
            format!(
                "{name} violates its contract ({limits}): its replication lag is {late}{more}{why}"
            )
        }
        Some(recovers) => format!("{name} {recovers} ({limits}): its replication lag is {late}"),
    };
    Some((level, text))
}

#[cfg(test)]
mod tests {
    use quorate_core::Because;
    use quorate_core::authority::Phase;
    use quorate_core::status::Lag;
    use quorate_fixture::{candidate, node};

    use super::*;
    use crate::page::fixture::picture;

    #[test]
    fn a_healthy_cluster_has_no_troubles() {
        let verdict = verdict(&picture());
        assert_eq!(verdict.sentence, "All is well: n1 writes, n2 and n3 stream.");
        assert_eq!(verdict.troubles, []);
    }

    #[test]
    fn a_broken_contract_shows_its_limit_and_the_lag() {
        let mut picture = picture();
        let late = |ms| Lag { replay_ms: ms, broken_ms: Some(9000), ..Lag::default() };
        let n2 = |picture: &mut Picture, ms| {
            picture.status.nodes.get_mut(&node("n2")).unwrap().lag = Some(late(ms));
            verdict(picture).troubles.remove(0).text
        };
        let contract = picture.status.nodes[&node("n2")].contract.clone();
        let limits = contract.words();
        let broken = format!("n2 violates its contract ({limits}): its replication lag is 20 s");
        assert_eq!(n2(&mut picture, 20_000), broken);
        // The contract stays broken for a while after the lag is back within the limit.
        let recovers = contract.recovers(Duration::from_millis(160), 0).unwrap();
        let recovering = format!("n2 {recovers} ({limits}): its replication lag is 160 ms");
        assert_eq!(n2(&mut picture, 160), recovering);
    }

    #[test]
    fn a_lost_standby_without_a_substitute_is_two_warnings() {
        let mut picture = picture();
        picture.status.nodes.get_mut(&node("n3")).unwrap().gone = true;
        picture.status.candidates = vec![candidate("n2", false, "not in the cohort")];
        let verdict = verdict(&picture);
        assert_eq!(verdict.level, Level::Warning);
        assert_eq!(verdict.sentence, "n1 writes, but there are 2 warnings.");
        assert_eq!(
            verdict.troubles[0].text,
            "n3 is gone: its host answers, but Quorate is not running"
        );
    }

    #[test]
    fn a_missing_writer_comes_before_warnings() {
        let mut picture = picture();
        picture.status.phase = Phase::Electing;
        picture.status.writer = None;
        picture.status.because = Because::new("R5", "term 4: not enough promises");
        picture.status.warnings = vec!["4 voters are no safer than 3".to_owned()];
        let verdict = verdict(&picture);
        assert_eq!(verdict.level, Level::Critical);
        assert_eq!(verdict.sentence, "No node takes writes: an election is under way.");
        assert_eq!(verdict.troubles[0].text, "term 4: not enough promises");
        assert_eq!(verdict.troubles[1].level, Level::Warning);
    }

    #[test]
    fn a_node_that_is_cut_off_names_no_writer() {
        let mut picture = picture();
        (picture.status.writer, picture.status.leader) = (None, None);
        picture.status.warnings = vec![format!("{NOBODY_WRITES}n1 cannot reach a majority")];
        let verdict = verdict(&picture);
        assert_eq!(verdict.level, Level::Critical);
        let sentence = "This node is cut off, and does not know which node takes writes.";
        assert_eq!(verdict.sentence, sentence);
        let texts: Vec<&str> = verdict.troubles.iter().map(|t| t.text.as_str()).collect();
        let why = "n1 cannot reach a majority of the voters: the other nodes may have a writer";
        assert_eq!(texts, [why], "reported once");
    }

    #[test]
    fn a_node_that_takes_over_does_not_write_yet_and_shows_its_progress() {
        let mut picture = picture();
        let n1 = picture.status.nodes.get_mut(&node("n1")).unwrap().status.as_mut().unwrap();
        n1.doing = Doing::Opening;
        n1.because =
            Because::new("R10", "waiting until a commit quorum holds the term's first commit");
        n1.writer = None;
        let verdict = verdict(&picture);
        assert_eq!(verdict.sentence, "No node takes writes: n1 is becoming the writer.");
        let texts: Vec<&str> = verdict.troubles.iter().map(|t| t.text.as_str()).collect();
        let progress = "n1 is becoming the writer of term 3. n1 is opening: waiting until a \
                        commit quorum holds the term's first commit";
        assert_eq!(texts, [progress], "reported once");
    }

    #[test]
    fn a_silent_writer_may_be_down_and_a_gone_one_is() {
        let mut picture = picture();
        picture.status.because = Because::new("serving", "n1 writes in term 3");
        let n1 = picture.status.nodes.get_mut(&node("n1")).unwrap();
        n1.heard_ms = Some(2500);
        let silent = verdict(&picture);
        assert_eq!(silent.level, Level::Critical);
        let sentence = "Probably no node takes writes: the writer n1 is silent.";
        assert_eq!(silent.sentence, sentence);
        assert_eq!(silent.troubles[0].text, "the writer n1 has just stopped sending heartbeats");
        picture.status.nodes.get_mut(&node("n1")).unwrap().gone = true;
        let gone = verdict(&picture).sentence;
        let down = "No node takes writes: the writer n1 is down";
        assert_eq!(gone, format!("{down}, and another node should take over."));
        picture.status.paused = true;
        let paused = verdict(&picture).sentence;
        assert_eq!(paused, format!("{down}, and automation is paused."));
        let n2 = picture.status.nodes.get_mut(&node("n2")).unwrap().status.as_mut().unwrap();
        n2.doing = Doing::Detached;
        n2.because = Because::new("following", "follows n1");
        let texts: Vec<String> = verdict(&picture).troubles.into_iter().map(|t| t.text).collect();
        assert!(!texts.iter().any(|t| t.starts_with("n2")), "no writer sends WAL: {texts:?}");
        picture.status.nodes.get_mut(&node("n1")).unwrap().gone = false;
        picture.status.nodes.get_mut(&node("n1")).unwrap().heard_ms = Some(0);
        assert_eq!(verdict(&picture).troubles[0].text, "n2 receives no WAL");
    }

    #[test]
    fn notes_are_counted() {
        let mut picture = picture();
        let sentence = |picture: &mut Picture, name: &str| {
            let node = picture.status.nodes.get_mut(&node(name)).unwrap();
            node.status.as_mut().unwrap().doing = Doing::Cloning;
            verdict(picture).sentence
        };
        let one = "All is well: n1 writes. There is one note.";
        assert_eq!(sentence(&mut picture, "n2"), one);
        let two = "All is well: n1 writes. There are 2 notes.";
        assert_eq!(sentence(&mut picture, "n3"), two);
    }
}
