//! What the replicated state means for the things that a node remembers.
//!
//! The loop asks these questions at the beginning of each cycle, before [`decide`](super::decide).
//! They are separate because some answers make it read the data directory anew for the next one.

use super::{Data, Job, OwnReign};
use crate::admission::Admission;
use crate::authority::{Authority, Phase, Replacement};
use crate::state::{Change, State};
use crate::status::WriterStatus;
use crate::upgrade::Version;
use crate::{Because, Moment, NodeId, Term, TimelineId};

/// Whether the cluster leads, has a writer, and plans no work that waits for running statements.
pub fn is_settled(state: &State, awaits_calm: bool) -> bool {
    state.authority.phase == Phase::Serving && state.lead.leads() && !awaits_calm
}

/// Whether a node stops reporting that it gave up a term.
pub fn forgets_surrender(authority: &Authority, given_up: Term) -> bool {
    // After a switch of versions, the other nodes learn only now that the lease is free.
    let is_switching = authority.is_switching_version() && authority.phase == Phase::Electing;
    given_up < authority.term && !is_switching
}

/// Whether a node forgets where its WAL ended when it was frozen for a term (R3).
pub fn forgets_report(authority: &Authority, frozen_for: Term) -> bool {
    frozen_for != authority.term
}

/// Whether a job must end, because it waits for the writer of an earlier term. `needs_log` is
/// [`Data::needs_log`].
pub fn cancels_job(authority: &Authority, job: Job, decided_in: Term, needs_log: bool) -> bool {
    decided_in < authority.term
        && (matches!(job, Job::Clone | Job::Rewind) || needs_log && job == Job::Start)
}

/// The last restore in place, and the last switch of versions. Each gives up the data before it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DataOrigin(Option<Replacement>, Option<Version>);

impl DataOrigin {
    /// The present one.
    pub fn of(authority: &Authority) -> Self {
        Self(authority.replacement, authority.version)
    }
}

/// Whether the data directory must be examined again: the server may have ended while no job ran,
/// or a restore may have replaced its data.
pub fn examines_data(
    authority: &Authority,
    job: Option<Job>,
    data: &Data,
    compared_with: DataOrigin,
) -> bool {
    job.is_none() && (data.needs_log() || compared_with != DataOrigin::of(authority))
}

/// What a writer does about a switchover.
#[derive(Debug, PartialEq)]
pub enum SwitchoverStep {
    /// None is planned: forget an abort, end any preparation, and serve clients again.
    Resume,
    /// The writer has aborted the planned one: propose this change.
    Drop(Box<Change>),
    /// The plan stands.
    Continue,
}

/// The step of the writer of `term`. `gave_up` is why it has aborted the switchover.
pub fn switchover_step(authority: &Authority, term: Term, gave_up: Option<&str>) -> SwitchoverStep {
    match (&authority.switchover, gave_up) {
        (None, _) => SwitchoverStep::Resume,
        (Some(_), Some(why)) => {
            let text = format!("the writer aborted the switchover: {why}");
            let because = Because::new("op-switchover", text);
            SwitchoverStep::Drop(Box::new(Change::DropSwitchover { term, because }))
        }
        (Some(_), None) => SwitchoverStep::Continue,
    }
}

/// The change that records the collations of a winner whose host sorts differently, before it serves.
pub fn baseline(reign: &OwnReign) -> Option<Change> {
    let Admission::Record(defects) = &reign.admission else { return None };
    Some(Change::SetBaseline { term: reign.term, defects: defects.clone() })
}

/// Whether the server gets the settings of a cluster document other than version `applied` now.
pub fn applies_document(
    state: &State,
    me: NodeId,
    job: Option<Job>,
    data: &Data,
    applied: u64,
) -> bool {
    state.document_version() != applied
        && state.nodes.contains_key(&me)
        && *data == Data::Ready
        && job.is_none()
}

/// What another node has reported as the writer of the present term.
pub fn other_writer(
    authority: &Authority,
    me: NodeId,
    reported_by: impl FnOnce(NodeId) -> Option<WriterStatus>,
) -> Option<WriterStatus> {
    reported_by(authority.writer.filter(|writer| *writer != me)?)
        .filter(|it| it.term == authority.term)
}

/// Since when that writer is promoted without serving clients. `since` is the last result.
pub fn writer_waits(
    writer: Option<&WriterStatus>,
    since: Option<Moment>,
    now: Moment,
) -> Option<Moment> {
    writer.is_some_and(|it| !it.serving).then(|| since.unwrap_or(now))
}

/// The writer whom a starting node asks for its fork, so that it does not replay in vain. `own` is the
/// timeline of its newest WAL.
pub fn asks_for_fork(state: &State, me: NodeId, own: TimelineId) -> Option<NodeId> {
    let authority = &state.authority;
    let is_open = authority.phase == Phase::Serving && state.lead.leads();
    let may_differ = authority.reign().is_some_and(|reign| reign.timeline != own);
    authority
        .writer
        .filter(|writer| *writer != me && is_open && may_differ && super::patches(state))
}

/// Whether it would help to stop a starting server that waits for WAL.
///
/// If a writer is promoted, it may lack just this copy. During an election, just this node's report
/// may be missing.
pub fn may_interrupt_start(
    authority: &Authority,
    me: NodeId,
    job: Option<Job>,
    data: &Data,
    writer_open: bool,
) -> bool {
    let has_no_sender = authority.phase == Phase::Electing || authority.writer == Some(me);
    job == Some(Job::Start) && *data == Data::Ready && (has_no_sender || writer_open)
}

/// What follows from the local server's system identifier.
#[derive(Debug, PartialEq, Eq)]
pub enum Identity {
    /// The cluster has none yet: propose this one.
    Record,
    /// The data is another cluster's. The text is for [`Data::Refused`].
    Foreign(String),
    /// It is the cluster's, or the data is being replaced.
    Accept,
}

/// Compares the local system identifier with the cluster's. `is_other_version` is asked only if they
/// differ.
pub fn identify(
    state: &State,
    ours: u64,
    job: Option<Job>,
    is_other_version: impl FnOnce() -> bool,
) -> Identity {
    match state.system_id {
        Some(theirs) if theirs != ours && job.is_none() && !is_other_version() => {
            Identity::Foreign(format!(
                "the data directory holds data of another cluster (system identifier {ours}), not \
                 the cluster's ({theirs}). If another node is the writer, rename the directory, \
                 keep it, and restart Quorate to copy the writer's data"
            ))
        }
        Some(_) => Identity::Accept,
        None => Identity::Record,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Lsn;
    use crate::authority::Switchover;

    const BEFORE: Term = Term(4);
    const NOW: Term = Term(5);

    fn node(name: &str) -> NodeId {
        name.parse().unwrap()
    }

    fn record(phase: Phase) -> Authority {
        Authority { term: NOW, phase, writer: Some(node("n1")), ..Authority::default() }
    }

    fn switching(phase: Phase) -> Authority {
        Authority { version: Some(Version { major: 18, term: NOW, lsn: Lsn(1) }), ..record(phase) }
    }

    #[test]
    fn elections_and_planned_work_unsettle_a_cluster() {
        let state = |phase| State { authority: record(phase), ..State::default() };
        assert!(is_settled(&state(Phase::Serving), false));
        assert!(!is_settled(&state(Phase::Serving), true));
        assert!(!is_settled(&state(Phase::Electing), false));
    }

    #[test]
    fn a_surrender_outlasts_its_term_only_in_the_election_after_a_switch_of_versions() {
        assert!(!forgets_surrender(&record(Phase::Serving), NOW));
        assert!(forgets_surrender(&record(Phase::Electing), BEFORE));
        assert!(!forgets_surrender(&switching(Phase::Electing), BEFORE));
        assert!(forgets_surrender(&switching(Phase::Serving), BEFORE));
    }

    #[test]
    fn a_report_holds_for_one_term() {
        let forgets = |term| forgets_report(&record(Phase::Electing), term);
        assert_eq!([BEFORE, NOW, NOW.next()].map(forgets), [true, false, true]);
    }

    #[test]
    fn a_new_term_cancels_only_jobs_that_wait_for_the_former_writer() {
        use Job::{Bootstrap, Clone, Freeze, Install, Promote, Rewind, Start, Stop};
        let cancelled = |term, needs_log| {
            let mut all = vec![Bootstrap, Start, Stop, Freeze, Promote, Clone, Rewind, Install];
            all.retain(|job| cancels_job(&record(Phase::Electing), *job, term, needs_log));
            all
        };
        assert_eq!(cancelled(BEFORE, false), [Clone, Rewind]);
        assert_eq!(cancelled(BEFORE, true), [Start, Clone, Rewind]);
        assert!(cancelled(NOW, true).is_empty());
    }

    #[test]
    fn data_is_examined_between_jobs_if_it_may_have_changed() {
        let authority = switching(Phase::Electing);
        let (old, new) = (DataOrigin::default(), DataOrigin::of(&authority));
        assert!(examines_data(&authority, None, &Data::Ready, old));
        assert!(examines_data(&authority, None, &Data::Mute, new));
        assert!(!examines_data(&authority, None, &Data::Ready, new));
        assert!(!examines_data(&authority, Some(Job::Start), &Data::Mute, old));
    }

    #[test]
    fn an_aborted_switchover_is_dropped_before_it_is_forgotten() {
        let mut authority = record(Phase::Serving);
        assert_eq!(switchover_step(&authority, NOW, Some("late")), SwitchoverStep::Resume);
        authority.switchover = Some(Switchover { term: NOW, target: None, to_follower: false });
        assert_eq!(switchover_step(&authority, NOW, None), SwitchoverStep::Continue);
        let because = Because::new("op-switchover", "the writer aborted the switchover: late");
        let change = Box::new(Change::DropSwitchover { term: NOW, because });
        assert_eq!(switchover_step(&authority, NOW, Some("late")), SwitchoverStep::Drop(change));
    }

    #[test]
    fn only_another_writer_of_this_term_is_waited_for() {
        let waits = |me, term, serving, since| {
            let report = WriterStatus { term, serving, ..WriterStatus::default() };
            let writer = other_writer(&record(Phase::Serving), node(me), |_| Some(report));
            writer_waits(writer.as_ref(), since, Moment(9))
        };
        assert_eq!(waits("n2", NOW, false, None), Some(Moment(9)));
        assert_eq!(waits("n2", NOW, false, Some(Moment(1))), Some(Moment(1)));
        assert_eq!(waits("n2", NOW, true, Some(Moment(1))), None);
        assert_eq!(waits("n2", BEFORE, false, None), None);
        assert_eq!(waits("n1", NOW, false, None), None);
    }

    #[test]
    fn a_start_is_not_interrupted_before_another_winner_has_reported_its_promotion() {
        let may = |phase, me, data, open| {
            may_interrupt_start(&record(phase), node(me), Some(Job::Start), &data, open)
        };
        assert!(!may(Phase::Serving, "n2", Data::Ready, false));
        assert!(may(Phase::Serving, "n2", Data::Ready, true));
        assert!(may(Phase::Serving, "n1", Data::Ready, false));
        assert!(may(Phase::Electing, "n2", Data::Ready, false));
        assert!(!may(Phase::Electing, "n2", Data::Incomplete, false));
    }

    #[test]
    fn another_identifier_is_foreign_unless_the_data_is_being_replaced() {
        assert_eq!(identify(&State::default(), 7, None, || false), Identity::Record);
        let state = State { system_id: Some(7), ..State::default() };
        assert_eq!(identify(&state, 7, None, || false), Identity::Accept);
        assert!(matches!(identify(&state, 8, None, || false), Identity::Foreign(_)));
        assert_eq!(identify(&state, 8, Some(Job::Clone), || false), Identity::Accept);
        assert_eq!(identify(&state, 8, None, || true), Identity::Accept);
    }
}
