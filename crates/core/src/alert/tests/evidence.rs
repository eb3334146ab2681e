//! Claims and alerts need evidence, and a missing report is none.

use super::*;
use crate::claim::Verdict;
use crate::limits::FINDINGS_SETTLE;
use crate::{Lsn, TimelineId};

impl World {
    fn judged(&self) -> (Vec<crate::finding::Finding>, Vec<crate::claim::Claim>) {
        let because = &Because::default();
        self.with_view(|view| {
            let known = Knowledge { view, at: AT, leader: Some(view.me), because, breaches: &[] };
            let found = findings(known);
            let claims = claims(known, &found);
            (found, claims)
        })
    }

    fn verdict(&self, id: &str) -> Option<Verdict> {
        self.judged().1.into_iter().find(|claim| claim.id == id).map(|claim| claim.verdict)
    }

    fn zone_loss(&self) -> Option<String> {
        let finding = self.judged().0.into_iter().find(|finding| finding.id == "zone-loss")?;
        Some(format!("{}: {}", finding.severity, finding.text()))
    }

    /// Data nodes in these zones, each of them a voter.
    fn in_zones(zones: &[&str]) -> Self {
        let mut world = Self::new();
        let entry = world.state.nodes[&node("n1")].clone();
        for (number, zone) in (1..).zip(zones) {
            let (name, zone) = (node(&format!("n{number}")), (*zone).to_owned());
            world.state.nodes.insert(name, Node { zone, ..entry.clone() });
            world.state.authority.rules[0].cohort.insert(name);
            world.voters.insert(name);
        }
        world
    }

    /// Lets time pass, in which the nodes that run send heartbeats. Returns the alerts that fire then.
    fn firing_after(&mut self, watch: &mut Watch, time: Duration) -> Vec<String> {
        for _ in 0..time.as_secs() {
            self.now = self.now + Duration::from_secs(1);
            self.peers.values_mut().filter(|it| !it.gone).for_each(|it| it.heard = Some(self.now));
            let found = self.found_by(watch);
            let changes = watch.step(found, &self.state.alerts, self.now, AT);
            apply(&mut self.state, changes);
        }
        self.state.alerts.firing.iter().map(|alert| alert.key.to_string()).collect()
    }
}

const MINUTES: Duration = Duration::from_secs(180);

#[test]
fn nothing_is_confirmed_before_its_check_has_run() {
    let mut world = World::with_archive();
    assert_eq!(world.names(), Vec::<String>::new(), "no check complains");
    for id in ["commits", "clients", "archive"] {
        assert_eq!(world.verdict(id), Some(Verdict::Unknown), "{id}");
    }
    world.status("n1").vitals.sessions_sampled = true;
    world.word().archived = Some(Archived::up_to(TimelineId(2), Lsn(1)));
    assert_eq!(world.verdict("archive"), Some(Verdict::Unknown));
    let newest = Some(BackupId::at(AT / 1000));
    world.word().coverage = Some(Coverage { since: Some(AT), newest, ..Coverage::default() });
    for id in ["commits", "clients", "archive"] {
        assert_eq!(world.verdict(id), Some(Verdict::Confirmed), "{id}");
    }
    assert_eq!(world.verdict("zones"), None);

    world.word().archived.as_mut().unwrap().is_gap_open = true;
    assert_eq!(world.verdict("archive"), Some(Verdict::Refuted), "whatever the listing has shown");
}

#[test]
fn a_standby_cannot_take_over_without_a_majority() {
    let mut world = World::new();
    for name in ["n2", "n3"] {
        let status = world.status(name);
        (status.promised, status.server) = (Some(Term(1)), Some(ServerStatus::default()));
    }
    assert_eq!(world.verdict("takeover"), Some(Verdict::Confirmed));
    world.peers.get_mut(&node("n3")).unwrap().gone = true;
    assert_eq!(world.verdict("takeover"), Some(Verdict::Refuted));
}

#[test]
fn a_zone_that_holds_a_commit_quorum_is_reported_with_the_setting() {
    let mut world = World::in_zones(&["a", "a", "b", "b", "c"]);
    expect!["warning: a commit may exist only on n1 and n2 in zone a, so the loss of that zone stops all writes, although the other zones have a majority. Run `quorate config set copy_zones 2`"]
        .assert_eq(&world.zone_loss().unwrap());
    assert_eq!(world.verdict("zones"), Some(Verdict::Refuted));
    world.document(Document { copy_zones: 2, ..Document::default() });
    assert_eq!(world.zone_loss(), None);
    world.document(Document {
        copy_zones: 3,
        copies: 3,
        min_copy_zones: Some(3),
        ..Document::default()
    });
    assert!(world.zone_loss().unwrap().starts_with("info: the loss of zone a stops all writes"));

    assert!(World::in_zones(&["a", "a", "b"]).zone_loss().unwrap().contains("may lose"));
    assert_eq!(World::in_zones(&["a", "a", "a"]).zone_loss(), None, "no setting would help");
    let spread = World::in_zones(&["a", "b", "c"]);
    assert_eq!((spread.zone_loss(), spread.verdict("zones")), (None, Some(Verdict::Confirmed)));
}

#[test]
fn an_alert_outlasts_the_silence_of_its_node() {
    let (mut world, mut watch) = (World::new(), Watch::default());
    world.status("n3").disk = standing(10);
    assert_eq!(world.firing_after(&mut watch, MINUTES), ["disk/n3"]);
    world.peers.get_mut(&node("n3")).unwrap().gone = true;
    assert_eq!(world.firing_after(&mut watch, MINUTES), ["disk/n3", "node-down/n3"]);
    world.peers.get_mut(&node("n3")).unwrap().gone = false;
    world.status("n3").disk = standing(90);
    assert_eq!(world.firing_after(&mut watch, MINUTES), Vec::<String>::new());
}

#[test]
fn a_node_that_has_restarted_gets_time_to_find_its_problem_again() {
    let (mut world, mut watch) = (World::new(), Watch::default());
    let problem = crate::finding::Finding::new("hosts", "task-failing", "no").about("n3/log");
    world.status("n3").vitals.findings.push(problem);
    let alert = ["attention/n3/log/task-failing"];
    assert_eq!(world.firing_after(&mut watch, MINUTES), alert);
    world.status("n3").vitals.findings.clear();
    world.status("n3").doing = Doing::Starting;
    world.firing_after(&mut watch, Duration::from_secs(1));
    world.status("n3").doing = Doing::Following;
    assert_eq!(world.firing_after(&mut watch, FINDINGS_SETTLE), alert);
    assert_eq!(world.firing_after(&mut watch, MINUTES), Vec::<String>::new());
}

#[test]
fn the_archives_alert_ends_only_when_a_writer_has_stored_wal() {
    let (mut world, mut watch) = (World::with_archive(), Watch::default());
    let stored = Archived::up_to(TimelineId(2), Lsn(1));
    let failing = Archived { error: Some("it is gone".to_owned()), ..stored.clone() };
    world.word().archived = Some(Archived { since_ms: 90_000, ..failing.clone() });
    assert_eq!(world.firing_after(&mut watch, MINUTES), ["archive-behind/n1"]);
    // A new writer counts from the beginning of its term.
    world.word().archived = Some(failing);
    assert_eq!(world.firing_after(&mut watch, MINUTES), ["archive-behind/n1"]);
    world.word().archived = Some(stored);
    assert_eq!(world.firing_after(&mut watch, MINUTES), Vec::<String>::new());
}
