//! Slow lines and disks, and the writer's return to a preferred node.

use expect_test::expect;
use quorate_core::candidates::candidates;
use quorate_core::failback::Failback;
use quorate_core::findings::{Knowledge, findings};
use quorate_core::forecast::forecast;

use super::*;

impl Seen {
    /// a writes, and b and c follow.
    pub(super) fn three() -> Self {
        let mut seen = Self::serving();
        seen.remove("w");
        seen.me = node("a");
        seen
    }

    /// The same, and the cluster prefers b.
    fn preferring(setting: &str) -> Self {
        let mut seen = Self::three();
        seen.document(toml::from_str(&format!("{setting}\nnodes.b.priority = 200")).unwrap());
        seen
    }

    pub(super) fn view(&mut self) -> ClusterView<'_> {
        self.decide();
        let Self { me, now, state, voters, peers, .. } = self;
        ClusterView { me: *me, now: *now, state, voters, peers }
    }

    fn apart(&mut self, a: &str, b: &str, ms: u64) {
        self.status(a).symptoms.round_trips_ms.insert(node(b), ms);
    }

    pub(super) fn finding(&mut self, id: &str) -> Option<String> {
        let (view, because, leader) = (&self.view(), &Because::default(), Some(node("b")));
        let all = findings(Knowledge { view, at: 0, leader, because, breaches: &[] });
        all.iter().find(|finding| finding.id == id).map(|finding| finding.text())
    }

    /// For b and c: whether a failover could promote it, and whether a switchover could.
    fn prospects(&mut self) -> [(bool, bool); 2] {
        let all = candidates(&self.view());
        let of = |name| all.iter().find(|it| it.node == node(name)).unwrap();
        ["b", "c"].map(|name| (of(name).eligible, of(name).suits_switchover()))
    }

    /// Seconds until the writer would switch over to b.
    fn fails_back(&mut self, failback: &mut Failback, within: u64) -> Option<u64> {
        (0..within).find(|_| {
            self.now = self.now + Duration::from_secs(1);
            failback.decide(&self.view()) == Some(node("b"))
        })
    }
}

#[test]
fn beyond_the_limits_a_finding_names_the_cause_and_nobody_can_take_over() {
    let mut seen = Seen::three();
    seen.apart("c", "a", 300);
    seen.apart("c", "b", 300);
    seen.status("c").symptoms.flush_ms = Some(1000);
    assert_eq!(seen.prospects(), [(true, true); 2]);
    assert_eq!((seen.finding("line-slow"), seen.finding("disk-slow")), (None, None));

    seen.status("c").symptoms.flush_ms = Some(4000);
    assert_eq!(seen.prospects(), [(false, true), (false, false)]);
    expect!["c's disk needs 4 s for each flush, and a failover bears 2 s at most. Check the disk of the node's directory, and its load"].assert_eq(&seen.finding("disk-slow").unwrap());

    seen.status("c").symptoms.flush_ms = None;
    seen.apart("c", "b", 1600);
    assert_eq!(seen.prospects(), [(false, true); 2], "with the writer, each has a majority");
    expect!["a round trip between b and c takes 1.6 s, and a writer's lease bears 1.2 s at most. Look for congestion with `mtr`, or place the nodes closer together"].assert_eq(&seen.finding("line-slow").unwrap());
    assert!(seen.finding("no-candidate").is_some());
}

#[test]
fn the_forecast_counts_round_trips_and_flushes_between_the_survivors() {
    let mut seen = Seen::three();
    let backlogs = ["b", "c"].map(|name| (node(name), Default::default()));
    seen.status("a").writer.as_mut().unwrap().replay.backlogs = backlogs.into();
    let pause = |seen: &mut Seen| forecast(&seen.view()).unwrap().pause.as_millis();
    seen.apart("a", "b", 200);
    assert_eq!(pause(&mut seen), 400);
    seen.apart("b", "c", 100);
    assert_eq!(pause(&mut seen), 1800);
    seen.status("b").symptoms.flush_ms = Some(100);
    assert_eq!(pause(&mut seen), 4000);
    assert_eq!(seen.finding("slow-failover"), None);
    seen.status("b").symptoms.flush_ms = Some(900);
    expect!["a failover would pause writes for about 20 s, because round trips take up to 100 ms and flushes up to 900 ms. Clients would get errors after 10 s. Check the disks and the network, or raise `gateway.hold_ms`"].assert_eq(&seen.finding("slow-failover").unwrap());
}

#[test]
fn a_winner_gets_more_time_on_a_slow_disk_and_after_another_has_failed() {
    let seconds_until_replaced = |flush_ms, fork| {
        let mut seen = Seen::electing();
        seen.status("b").symptoms.flush_ms = flush_ms;
        seen.reports("b", 90);
        seen.reports("c", 90);
        seen.apply();
        seen.state.authority.reigns[0].fork = fork;
        (0..100).find(|_| seen.after(Duration::from_secs(1)).change.is_some())
    };
    assert_eq!(seconds_until_replaced(None, Some(Lsn(5))), Some(5));
    assert_eq!(seconds_until_replaced(Some(1000), Some(Lsn(5))), Some(17));
    assert_eq!(seconds_until_replaced(None, None), Some(10));
}

#[test]
fn a_preferred_standby_is_named_and_writes_only_with_the_setting() {
    assert_eq!(Seen::three().finding("writer-not-preferred"), None);
    let mut seen = Seen::preferring("");
    expect!["a writes, although b has a higher priority and could write. Run `quorate switchover --to b`, or set failback_after_ms to let the writer return by itself"].assert_eq(&seen.finding("writer-not-preferred").unwrap());
    assert_eq!(seen.fails_back(&mut Failback::default(), 100), None);
    seen.lose("b");
    assert_eq!(seen.finding("writer-not-preferred"), None);
}

#[test]
fn a_failback_needs_unbroken_readiness_and_backs_off() {
    let mut seen = Seen::preferring("failback_after_ms = 10000");
    let failback = &mut Failback::default();
    assert_eq!(seen.fails_back(failback, 9), None);
    seen.lose("b");
    assert_eq!(seen.fails_back(failback, 1), None);
    seen.returns("b");
    let waits = [(); 4].map(|()| seen.fails_back(failback, 300).unwrap());
    assert_eq!(waits, [10, 70, 130, 250]);
    seen.now = seen.now + Duration::from_secs(24 * 60 * 60);
    assert_eq!(seen.fails_back(failback, 300), Some(10));
}

#[test]
fn a_failback_waits_while_it_would_do_harm() {
    let obstacles: [fn(&mut Seen); 6] = [
        |seen| seen.damage("b", 1),
        |seen| seen.state.paused = true,
        |seen| seen.state.drained = [node("b")].into(),
        |seen| seen.status("b").symptoms.slow_flush_ms = Some(1500),
        |seen| seen.writes("a", &["c"]),
        |seen| seen.me = node("c"),
    ];
    for (number, obstruct) in obstacles.into_iter().enumerate() {
        let mut seen = Seen::preferring("failback_after_ms = 1000");
        obstruct(&mut seen);
        assert_eq!(seen.fails_back(&mut Failback::default(), 10), None, "obstacle {number}");
    }
}

#[test]
fn a_command_copies_no_version_of_the_document() {
    let mut state = Seen::three().state;
    let before = state.document();
    crate::fixture::done(&mut state, Change::Pause { paused: true, because: Because::default() });
    assert!(std::sync::Arc::ptr_eq(&before, &state.document()));
}
