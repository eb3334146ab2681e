//! n1 has written timeline 2, and begins timeline 3 at `FORK` after a start of all nodes.

use super::*;
use crate::authority::{Reign, Replacement};
use crate::backup::{Object, Segment};
use crate::report::Position;
use crate::{NodeId, Term};

const FORK: u64 = 0x50_0100;
const NOW: WallMillis = 1_000_000;

struct Case {
    state: State,
    hosts: BTreeSet<String>,
    survey: Survey,
    seen: Option<WallMillis>,
    unchanged_ms: u64,
}

fn reign(timeline: u32, node: &str) -> Reign {
    Reign {
        term: Term(timeline.into()),
        node: NodeId::new(node).unwrap(),
        timeline: TimelineId(timeline),
        elected_at: Position { wal_term: Term(0), lsn: Lsn(0) },
        fork: None,
        next_xid: None,
        lost_bytes: 0,
        lossy: false,
    }
}

impl Case {
    /// The folder ends at the fork, and its head is long overdue.
    fn new() -> Self {
        let mut state = State::default();
        state.authority.reigns = vec![reign(2, "n1"), reign(3, "n1")];
        let (timeline, end, host) = (TimelineId(2), Lsn(FORK), Some("before".to_owned()));
        let (term, writer) = (Term(2), NodeId::new("n1").unwrap());
        let (at, complete_until, stopped) = (1, 1, false);
        let head =
            Head { term, writer, timeline, end, at, complete_until, host: host.clone(), stopped };
        let former = Former { timeline, forks: Some(vec![(TimelineId(1), Lsn(100))]), end, host };
        let (former, head) = (Some(former), Some(head));
        let survey = Survey { owner: Owner::Nobody, timelines: [timeline].into(), former, head };
        Self { state, hosts: ["now".to_owned()].into(), survey, seen: Some(at), unchanged_ms: 0 }
    }

    fn former(&mut self) -> &mut Former {
        self.survey.former.as_mut().unwrap()
    }

    fn head(&mut self) -> &mut Head {
        self.survey.head.as_mut().unwrap()
    }

    fn elected(&mut self) -> &mut Reign {
        &mut self.state.authority.reigns[1]
    }

    fn verdict(&self) -> String {
        let forks = vec![(TimelineId(1), Lsn(100)), (TimelineId(2), Lsn(FORK))];
        let lineage = &Lineage { timeline: TimelineId(3), forks };
        let Self { state, hosts, survey, seen, unchanged_ms } = self;
        let (seen, unchanged_ms) = (*seen, *unchanged_ms);
        match (Newcomer { state, lineage, hosts, began: NOW, seen, unchanged_ms, now: NOW })
            .judge(survey)
        {
            Verdict::Own => "own".to_owned(),
            Verdict::Wait(_) => "wait".to_owned(),
            Verdict::Left(why) => why,
        }
    }
}

fn verdict(base: impl Fn(&mut Case), change: impl FnOnce(&mut Case)) -> String {
    let mut case = Case::new();
    base(&mut case);
    change(&mut case);
    case.verdict()
}

#[test]
fn wal_beyond_the_fork_needs_an_explanation_in_the_clusters_own_state() {
    let went_on = |case: &mut Case| case.former().end = Lsn(FORK + 0x200);
    let left = "timeline 2 continues there up to 0/500300, but this cluster left it at 0/500100";
    assert_eq!(Case::new().verdict(), "own");
    assert_eq!(verdict(went_on, |_| {}), left);
    assert_eq!(verdict(went_on, |c| c.elected().lossy = true), left, "n1 had all of its WAL");
    let lossy = |c: &mut Case| *c.elected() = Reign { lossy: true, ..reign(3, "n2") };
    assert_eq!(verdict(went_on, lossy), "own");
    assert_eq!(verdict(went_on, |c| c.elected().lost_bytes = 1), "own");
    assert_eq!(verdict(went_on, |c| c.former().end = Lsn(0x50_2000)), "own", "a torn record");
    assert_eq!(verdict(went_on, |c| c.state.archive.accepted = Some(TimelineId(3))), "own");
    assert_eq!(verdict(went_on, |c| c.hosts = ["before".to_owned()].into()), "own");
    let replaced = |timeline| {
        move |c: &mut Case| {
            let (node, timeline) = (c.elected().node, TimelineId(timeline));
            let replacement = Replacement { node, term: Term(3), timeline, lost_bytes: 0 };
            c.state.authority.replacement = Some(replacement);
        }
    };
    assert_eq!(verdict(went_on, replaced(3)), "own");
    assert_eq!(verdict(went_on, replaced(1)), left, "an older restore explains nothing");
}

#[test]
fn an_idle_original_shows_itself_by_its_head() {
    let fresh = |case: &mut Case| (case.head().at, case.seen) = (NOW - 9000, Some(NOW - 9000));
    assert_eq!(verdict(fresh, |_| {}), "wait");
    assert_eq!(
        verdict(fresh, |c| c.head().at = NOW + 1),
        "that copy's n1 still archives timeline 2"
    );
    assert_eq!(
        verdict(fresh, |c| c.head().at = NOW - 1),
        "wait",
        "a late request of a lost writer"
    );
    assert_eq!(verdict(fresh, |c| c.unchanged_ms = HEAD_OVERDUE_MS), "own");
    assert_eq!(verdict(fresh, |c| c.head().stopped = true), "own");
    assert_eq!(verdict(fresh, |c| c.hosts = ["before".to_owned()].into()), "own");
    assert_eq!(verdict(fresh, |c| c.state.archive.accepted = Some(TimelineId(3))), "own");
}

#[test]
fn timelines_of_another_copy_ban_the_folder_unless_this_cluster_wrote_it_last() {
    let foreign = |case: &mut Case| case.survey.timelines.extend([TimelineId(103)]);
    let left = "the folder has timeline 103, which this cluster never had";
    assert_eq!(verdict(foreign, |_| {}), "own", "the head is this cluster's");
    assert_eq!(verdict(foreign, |c| c.survey.head = None), left);
    assert_eq!(verdict(foreign, |c| c.head().timeline = TimelineId(103)), left);
    let failover = |c: &mut Case| {
        (c.head().timeline, c.hosts) = (TimelineId(103), ["before".to_owned()].into());
    };
    assert_eq!(verdict(foreign, failover), "own");
    let accepted = |case: &mut Case| case.state.archive.accepted = Some(TimelineId(9));
    let taken = verdict(accepted, |c| c.survey.owner = Owner::Other);
    assert_eq!(taken, "another writer has stored timeline 3 already");
    let other = verdict(accepted, |c| c.former().forks = Some(vec![(TimelineId(1), Lsn(200))]));
    assert_eq!(other, "the folder holds another timeline 2");
}

#[test]
fn the_own_timeline_is_not_the_newest_in_the_folder() {
    let own = |timelines: &[u32]| {
        let whole = |t: &u32| Object::Whole(Segment { timeline: TimelineId(*t), number: 1 });
        let wal = Wal::new(1 << 20, timelines.iter().map(whole));
        own_timeline(&Case::new().state.authority, &wal).map(|timeline| timeline.0)
    };
    assert_eq!(
        [own(&[2, 103]), own(&[2, 3, 4]), own(&[1]), own(&[103])],
        [Some(2), Some(3), Some(1), None]
    );
}

#[test]
fn an_ancestor_that_wrote_nothing_makes_no_other_history() {
    let written = |forks: &[(u32, u64)]| {
        let forks: Vec<_> = forks.iter().map(|(t, at)| (TimelineId(*t), Lsn(*at))).collect();
        written(&forks, Lsn(900))
    };
    assert_eq!(written(&[(1, 500), (2, 400), (3, 700)]), written(&[(1, 400), (3, 700)]));
    assert_ne!(written(&[(1, 400), (2, 500), (3, 700)]), written(&[(1, 400), (3, 700)]));
}
