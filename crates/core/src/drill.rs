//! Drills: rehearsed failures, their checks and their results.
//!
//! The replicated state records a drill before it begins. So only one drill runs at a time, and
//! every node knows about it. The result is recorded at the end.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::archive_id::ArchiveId;
use crate::document::Document;
use crate::human_readable::seconds;
use crate::limits::UNDISTURBED_GAP;
use crate::state::WallMillis;
use crate::{NodeId, Term};

/// A failure that can be rehearsed.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum Drill {
    /// A switchover to a standby, and back.
    Switchover,
    /// The writer's PostgreSQL is killed.
    WriterCrash,
    /// The writer's host seems to be lost.
    HostLoss,
    /// The writer runs, but reaches no other node.
    Partition,
    /// A standby stops replaying.
    ReplicaLag,
    /// A replication slot on the writer keeps WAL that nobody reads.
    SlotPileUp,
    /// The leader of consensus exchanges no Raft messages.
    ConsensusLeaderLoss,
    /// A backup is restored beside the cluster.
    Restore,
    /// This region exchanges nothing with the other regions.
    RegionCut,
    /// A standby's disk loses a page.
    BadPage,
    /// A backup of the second archive is restored beside the cluster.
    RestoreSecond,
}

impl Drill {
    /// All drills, gentle ones first.
    pub const ALL: [Drill; 11] = [
        Drill::Switchover,
        Drill::ReplicaLag,
        Drill::SlotPileUp,
        Drill::ConsensusLeaderLoss,
        Drill::BadPage,
        Drill::RegionCut,
        Drill::WriterCrash,
        Drill::HostLoss,
        Drill::Partition,
        Drill::Restore,
        Drill::RestoreSecond,
    ];

    /// The drill that restores from an archive.
    pub fn restoring(id: ArchiveId) -> Self {
        match id {
            ArchiveId::First => Drill::Restore,
            ArchiveId::Second => Drill::RestoreSecond,
        }
    }

    /// The archive from which it restores; `None` if it is no restore drill.
    pub fn archive(self) -> Option<ArchiveId> {
        ArchiveId::BOTH.into_iter().find(|id| Self::restoring(*id) == self)
    }

    /// Its name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Drill::Switchover => "switchover",
            Drill::WriterCrash => "writer-crash",
            Drill::HostLoss => "host-loss",
            Drill::Partition => "partition",
            Drill::ReplicaLag => "replica-lag",
            Drill::SlotPileUp => "slot-pile-up",
            Drill::ConsensusLeaderLoss => "consensus-leader-loss",
            Drill::Restore => "restore",
            Drill::RestoreSecond => "restore-second",
            Drill::RegionCut => "region-cut",
            Drill::BadPage => "bad-page",
        }
    }

    /// Its effect on the writer.
    pub fn effect(self) -> Effect {
        match self {
            Drill::Switchover => Effect::HandsOver,
            Drill::WriterCrash => Effect::Fails,
            Drill::HostLoss | Drill::Partition => Effect::IsReplaced,
            Drill::ReplicaLag
            | Drill::SlotPileUp
            | Drill::ConsensusLeaderLoss
            | Drill::Restore
            | Drill::RestoreSecond
            | Drill::RegionCut
            | Drill::BadPage => Effect::Stays,
        }
    }
}

/// Effect of a drill on the writer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// None. Clients must not notice the drill.
    Stays,
    /// A planned change. Clients wait, and get no error.
    HandsOver,
    /// A failure after which the same node may write again.
    Fails,
    /// A failure after which another node must write.
    IsReplaced,
}

impl fmt::Display for Drill {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for Drill {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Drill::ALL.into_iter().find(|d| d.name() == text).ok_or_else(|| {
            let names: Vec<&str> = Drill::ALL.iter().map(|d| d.name()).collect();
            format!("there is no drill `{text}`: use {}, or all", names.join(", "))
        })
    }
}

/// The operator's targets, by which drills are judged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Targets {
    /// Recovery time objective: milliseconds without acknowledged writes after a failure.
    pub recovery_ms: u64,
    /// Milliseconds without acknowledged writes in a switchover.
    pub switchover_ms: u64,
    /// Recovery point objective: acknowledged writes that a failure may lose.
    pub lost_writes: u64,
    /// Milliseconds that a restore from the archive may take. Unset: any time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore_ms: Option<u64>,
    /// Milliseconds that a commit may need to reach the archive. Unset: any time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub archive_lag_ms: Option<u64>,
}

impl Default for Targets {
    fn default() -> Self {
        Self {
            recovery_ms: 30_000,
            switchover_ms: 5_000,
            lost_writes: 0,
            restore_ms: None,
            archive_lag_ms: None,
        }
    }
}

impl Targets {
    /// Whether all targets are defaults.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// The reason if the settings of a cluster document contradict the targets.
    pub fn contradiction(&self, document: &Document) -> Option<String> {
        use crate::document::Timing;
        let loses = document.timing == Timing::Async && document.max_lag_on_failover > 0;
        (self.lost_writes == 0 && loses).then(|| {
            format!(
                "a failover may lose up to {} bytes of WAL with timing = \"async\", but \
                 targets.lost_writes is 0",
                document.max_lag_on_failover
            )
        })
    }
}

/// A running drill.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DrillRunning")]
pub struct Running {
    /// Grows by one with each drill.
    pub id: u64,
    /// The drill.
    pub drill: Drill,
    /// The node that conducts it.
    pub conductor: NodeId,
    /// When it counts as ended, even if its conductor has died.
    pub until: WallMillis,
}

/// How a drill ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "DrillOutcome")]
pub enum Outcome {
    /// All checks passed.
    Passed,
    /// A check failed.
    Failed,
    /// The drill was ended early.
    Aborted,
}

impl Outcome {
    /// The name of the outcome.
    pub fn word(self) -> &'static str {
        match self {
            Outcome::Passed => "passed",
            Outcome::Failed => "failed",
            Outcome::Aborted => "aborted",
        }
    }
}

/// Measurements of a drill. Times are in milliseconds from the beginning of the failure.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "DrillMeasures")]
pub struct Measures {
    /// Time until an election began.
    pub detection_ms: Option<u64>,
    /// Time until the next writer was chosen.
    pub decision_ms: Option<u64>,
    /// Time until the next writer had promoted.
    pub promotion_ms: Option<u64>,
    /// Time until a write was acknowledged, by the next writer if there is one.
    pub first_write_ms: Option<u64>,
    /// Longest time without an acknowledged write of any client.
    pub write_gap_ms: u64,
    /// Time until every node had its role again.
    pub whole_ms: Option<u64>,
    /// Acknowledged writes.
    pub acknowledged: u64,
    /// Statements that failed without effect, as their clients were informed.
    pub refused: u64,
    /// Statements whose clients were informed that the outcome is unknown.
    pub unknown: u64,
    /// Failed logins.
    pub logins_failed: u64,
    /// Acknowledged writes that are missing.
    pub lost: u64,
    /// Writes that took effect although their clients got an error without effect.
    pub denied: u64,
    /// Reads that missed a write of their own session.
    pub stale: u64,
    /// All reads.
    pub reads: u64,
    /// Reads that a replica answered.
    pub replica_reads: u64,
    /// Greatest lag of a standby, in bytes of WAL.
    pub lag_bytes: Option<u64>,
    /// WAL that a slot kept, in bytes.
    pub kept_bytes: Option<u64>,
    /// Measurements of the drill `restore`, once its server runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore: Option<Restored>,
    /// Measurements of the drill `region-cut`, once its streams have caught up.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub region: Option<Reconnected>,
    /// Measurements of the drill `bad-page`, once a scrub has found the page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub page: Option<FoundPage>,
}

/// Measurements after a page was damaged, in milliseconds from the damage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DrillFoundPage")]
pub struct FoundPage {
    /// Time until a scrub of its table had found it.
    pub found_ms: u64,
    /// Time until it was replaced. `None`: it was not, or the copies still differed afterwards.
    pub repaired_ms: Option<u64>,
}

/// Measurements after a region was cut off.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DrillReconnected")]
pub struct Reconnected {
    /// Milliseconds from the end of the cut until all streams had caught up.
    pub catch_up_ms: u64,
    /// Rows that differed from a peer's afterwards. `None`: the comparison did not end.
    pub repaired: Option<u64>,
}

/// Measurements of a restore.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DrillRestored")]
pub struct Restored {
    /// Bytes of the backup.
    pub bytes: u64,
    /// Milliseconds to unpack the backup.
    pub copy_ms: u64,
    /// Bytes of WAL that were replayed.
    pub wal_bytes: u64,
    /// Milliseconds to replay them.
    pub replay_ms: u64,
    /// Milliseconds from a commit until the archive had it.
    pub archive_lag_ms: u64,
}

impl Restored {
    /// Milliseconds until the restored server answered.
    pub fn took_ms(&self) -> u64 {
        self.copy_ms + self.replay_ms
    }
}

/// One check of a drill.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DrillCheck")]
pub struct Check {
    /// The condition.
    pub claim: String,
    /// Whether the condition was true.
    pub held: bool,
    /// The evidence.
    pub seen: String,
}

/// The recorded result of a drill.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DrillRecord")]
pub struct Record {
    /// Its number.
    pub id: u64,
    /// The drill.
    pub drill: Drill,
    /// When it began, by the conductor's wall clock.
    pub at: WallMillis,
    /// Its duration, until everything was restored.
    pub seconds: u64,
    /// The node that conducted it.
    pub conductor: NodeId,
    /// The writer before the drill.
    pub writer: NodeId,
    /// The term before the drill.
    pub term: Term,
    /// How it ended.
    pub outcome: Outcome,
    /// The result as one sentence.
    pub sentence: String,
    /// Its measurements.
    pub measures: Measures,
    /// Its checks.
    pub checks: Vec<Check>,
}

/// The result of a restore drill.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LastRestore {
    /// When it began.
    pub at: WallMillis,
    /// Whether it passed.
    pub passed: bool,
    /// Milliseconds until the restored server answered. `None`: it never did.
    pub took_ms: Option<u64>,
    /// The result as one sentence.
    pub sentence: String,
}

impl LastRestore {
    /// The last restore drill of an archive among these that was not aborted.
    pub fn of<'a>(
        id: ArchiveId,
        drills: impl DoubleEndedIterator<Item = &'a Record>,
    ) -> Option<Self> {
        let mut drills = drills.filter(|r| r.drill == Drill::restoring(id));
        let record = drills.rfind(|r| r.outcome != Outcome::Aborted)?;
        Some(Self {
            at: record.at,
            passed: record.outcome == Outcome::Passed,
            took_ms: record.measures.restore.map(|restored| restored.took_ms()),
            sentence: record.sentence.clone(),
        })
    }

    /// The result of the last restore drill, as a clause.
    pub fn words(drill: Option<&Self>, now: WallMillis) -> String {
        let Some(drill) = drill else { return "no restore drill has run yet".to_owned() };
        let ago = seconds(Duration::from_secs(now.saturating_sub(drill.at) / 1000));
        format!("the restore drill {ago} ago {}", drill.sentence)
    }
}

/// Events during a drill that [`Measures`] does not contain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Course {
    /// The first problem with a step. `None`: all steps succeeded.
    pub trouble: Option<String>,
    /// Whether the drill was aborted.
    pub aborted: bool,
    /// Whether a writer of a later term served during the failure.
    pub replaced: bool,
    /// Whether consensus got a new leader.
    pub led_anew: bool,
}

/// Checks a drill against the operator's targets.
pub fn judge(drill: Drill, measures: &Measures, course: &Course, targets: &Targets) -> Vec<Check> {
    let m = measures;
    let check =
        |claim: &str, held: bool, seen: String| Check { claim: claim.to_owned(), held, seen };
    let mut checks = vec![
        check(
            "all steps succeeded, and the drill undid its changes",
            course.trouble.is_none(),
            course.trouble.clone().unwrap_or_else(|| "yes".to_owned()),
        ),
        check(
            "no acknowledged write is lost",
            m.lost <= targets.lost_writes,
            match targets.lost_writes {
                0 => format!("{} of {} are missing", m.lost, m.acknowledged),
                most => format!("{} of {} are missing; allowed: {most}", m.lost, m.acknowledged),
            },
        ),
        check(
            "failed writes have no effect",
            m.denied == 0,
            format!("{} of {} rejected writes took effect", m.denied, m.refused),
        ),
        check(
            "sessions see their own writes",
            m.stale == 0,
            format!(
                "{} of {} reads missed a write; replicas answered {} reads",
                m.stale, m.reads, m.replica_reads
            ),
        ),
        check(
            "clients could write before and after the failure",
            m.acknowledged > 0 && m.first_write_ms.is_some(),
            match m.first_write_ms {
                Some(ms) => format!("a write succeeded {} after the failure began", Millis(ms)),
                None => "no write succeeded after the failure began".to_owned(),
            },
        ),
    ];
    let (most, whose) = match drill.effect() {
        Effect::Stays => (UNDISTURBED_GAP.as_millis() as u64, "clients should not notice"),
        Effect::HandsOver => (targets.switchover_ms, "targets.switchover_ms"),
        Effect::Fails | Effect::IsReplaced => (targets.recovery_ms, "targets.recovery_ms"),
    };
    checks.push(check(
        "writes pause no longer than allowed",
        m.write_gap_ms <= most,
        format!("{}; allowed: {} ({whose})", Millis(m.write_gap_ms), Millis(most)),
    ));
    match drill.effect() {
        Effect::Stays | Effect::HandsOver => checks.push(check(
            "no client gets an error",
            m.refused + m.unknown + m.logins_failed == 0,
            format!(
                "{} statements failed, {} had an unknown outcome, {} logins failed",
                m.refused, m.unknown, m.logins_failed
            ),
        )),
        Effect::Fails => {}
        Effect::IsReplaced => checks.push(check(
            "another node takes over during the failure",
            course.replaced,
            if course.replaced { "yes" } else { "no node took over" }.to_owned(),
        )),
    }
    if drill == Drill::ConsensusLeaderLoss {
        checks.push(check(
            "Raft chooses another coordinator, and the writer stays",
            course.led_anew && !course.replaced,
            match (course.led_anew, course.replaced) {
                (true, false) => "yes".to_owned(),
                (false, _) => "Raft chose no other coordinator".to_owned(),
                (true, true) => "another node became the writer".to_owned(),
            },
        ));
    }
    if drill == Drill::RegionCut {
        checks.extend(judge_region(m.region));
    }
    if drill == Drill::BadPage {
        checks.extend(judge_page(m.page));
    }
    checks
}

fn judge_page(measured: Option<FoundPage>) -> [Check; 2] {
    let check = |claim: &str, ms: Option<u64>| Check {
        claim: claim.to_owned(),
        held: ms.is_some(),
        seen: ms.map_or_else(|| "no".to_owned(), |ms| format!("{} after the damage", Millis(ms))),
    };
    [
        check("a scrub of the table finds the damaged page", measured.map(|m| m.found_ms)),
        check("a repair makes the copies agree again", measured.and_then(|m| m.repaired_ms)),
    ]
}

fn judge_region(measured: Option<Reconnected>) -> [Check; 2] {
    let repaired = measured.and_then(|m| m.repaired);
    let caught_up =
        measured.map(|m| format!("{} after the network partition ended", Millis(m.catch_up_ms)));
    let differed = repaired.map(|rows| format!("{rows} rows differed"));
    [
        Check {
            claim: "the streams from all other regions catch up".to_owned(),
            held: measured.is_some(),
            seen: caught_up
                .unwrap_or_else(|| "the drill did not see the streams catch up".to_owned()),
        },
        Check {
            claim: "this region has the other regions' rows".to_owned(),
            held: repaired == Some(0),
            seen: differed
                .unwrap_or_else(|| "no comparison of the regions' rows finished".to_owned()),
        },
    ]
}

/// The outcome of a drill, from its checks.
pub fn outcome(course: &Course, checks: &[Check]) -> Outcome {
    match checks.iter().all(|c| c.held) {
        _ if course.aborted => Outcome::Aborted,
        true => Outcome::Passed,
        false => Outcome::Failed,
    }
}

/// The outcome as one sentence.
pub fn sentence(outcome: Outcome, measures: &Measures, checks: &[Check]) -> String {
    match outcome {
        Outcome::Passed => format!(
            "passed: lost none of {} writes, longest pause {}",
            measures.acknowledged,
            Millis(measures.write_gap_ms)
        ),
        Outcome::Aborted => format!(
            "aborted: {} of {} acknowledged writes are missing",
            measures.lost, measures.acknowledged
        ),
        Outcome::Failed => match checks.iter().find(|c| !c.held) {
            Some(check) => format!("failed the check \"{}\": {}", check.claim, check.seen),
            None => "failed".to_owned(),
        },
    }
}

/// A duration in milliseconds, printed for people.
#[derive(Debug, Clone, Copy)]
pub struct Millis(pub u64);

impl fmt::Display for Millis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            ms @ 0..1000 => write!(f, "{ms} ms"),
            ms @ 1000..60_000 => write!(f, "{}.{} s", ms / 1000, ms % 1000 / 100),
            ms @ 3_600_000.. => write!(f, "{} h {} min", ms / 3_600_000, ms / 60_000 % 60),
            ms => write!(f, "{} min {} s", ms / 60_000, ms % 60_000 / 1000),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn good() -> (Measures, Course) {
        let measures = Measures {
            first_write_ms: Some(900),
            write_gap_ms: 900,
            acknowledged: 100,
            reads: 100,
            ..Measures::default()
        };
        let course = Course { trouble: None, aborted: false, replaced: false, led_anew: false };
        (measures, course)
    }

    fn judged(drill: Drill, measures: &Measures, course: &Course) -> Vec<String> {
        let checks = judge(drill, measures, course, &Targets::default());
        let bad = checks.iter().filter(|c| !c.held).map(|c| c.claim.clone()).collect();
        let passed = outcome(course, &checks) == Outcome::Passed;
        assert_eq!(passed, checks.iter().all(|c| c.held) && !course.aborted);
        bad
    }

    #[test]
    fn names_are_parsed_as_printed() {
        for drill in Drill::ALL {
            assert_eq!(drill.to_string().parse(), Ok(drill));
            assert_eq!(serde_json::to_value(drill).unwrap(), drill.name());
        }
        assert!("restor".parse::<Drill>().unwrap_err().contains("writer-crash"));
    }

    #[test]
    fn each_problem_fails_one_check() {
        let (measures, course) = good();
        assert_eq!(judged(Drill::Switchover, &measures, &course), Vec::<String>::new());
        type Fault = fn(&mut Measures, &mut Course);
        let faults: [(Fault, &str); 8] = [
            (|m, _| m.lost = 1, "no acknowledged write is lost"),
            (|m, _| m.denied = 1, "failed writes have no effect"),
            (|m, _| m.stale = 1, "sessions see their own writes"),
            (|m, _| m.write_gap_ms = 5_001, "writes pause no longer than allowed"),
            (|m, _| m.unknown = 1, "no client gets an error"),
            (|m, _| m.logins_failed = 1, "no client gets an error"),
            (|m, _| m.first_write_ms = None, "clients could write before and after the failure"),
            (
                |_, c| c.trouble = Some("n2 did not come back".to_owned()),
                "all steps succeeded, and the drill undid its changes",
            ),
        ];
        for (fault, claim) in faults {
            let (mut measures, mut course) = good();
            fault(&mut measures, &mut course);
            assert_eq!(judged(Drill::Switchover, &measures, &course), [claim]);
        }
    }

    #[test]
    fn a_failure_may_cost_errors_and_time_and_must_move_the_writer() {
        let (mut measures, mut course) = good();
        measures.refused = 5;
        measures.write_gap_ms = 29_000;
        assert_eq!(judged(Drill::WriterCrash, &measures, &course), Vec::<String>::new());
        let claim = "another node takes over during the failure";
        assert_eq!(judged(Drill::HostLoss, &measures, &course), [claim]);
        course.replaced = true;
        assert_eq!(judged(Drill::HostLoss, &measures, &course), Vec::<String>::new());
        assert_eq!(judged(Drill::ConsensusLeaderLoss, &measures, &course).len(), 3);
    }

    #[test]
    fn a_region_must_catch_up_without_repairs() {
        let failed = |region| {
            let (measures, course) = good();
            judged(Drill::RegionCut, &Measures { region, ..measures }, &course)
        };
        let after = |repaired| Some(Reconnected { catch_up_ms: 1500, repaired });
        assert_eq!(failed(after(Some(0))), Vec::<String>::new());
        assert_eq!(failed(after(Some(1))), ["this region has the other regions' rows"]);
        assert_eq!(failed(after(None)).len(), 1);
        assert_eq!(failed(None).len(), 2);
    }

    #[test]
    fn a_damaged_page_must_be_found_and_repaired() {
        let failed = |page| {
            let (measures, course) = good();
            judged(Drill::BadPage, &Measures { page, ..measures }, &course).len()
        };
        let found = |repaired_ms| Some(FoundPage { found_ms: 300, repaired_ms });
        assert_eq!([found(Some(900)), found(None), None].map(failed), [0, 1, 2]);
    }

    #[test]
    fn targets_that_a_document_cannot_keep_are_told() {
        use crate::document::Timing;
        let document = Document { timing: Timing::Async, ..Document::default() };
        assert!(Targets::default().contradiction(&document).is_some());
        let lenient = Targets { lost_writes: 10, ..Targets::default() };
        assert_eq!(lenient.contradiction(&document), None);
        assert_eq!(Targets::default().contradiction(&Document::default()), None);
    }
}
