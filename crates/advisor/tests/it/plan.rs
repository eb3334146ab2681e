//! Tests of `quorate plan`: they try all quorums, losses and commit sets, and contradictions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proptest::prelude::*;
use quorate_advisor::plan::quorum::{Quorum, judge};
use quorate_advisor::plan::{Domain, Loss, Plan, PlannedNode, Purpose, Reads, Request, plan};
use quorate_core::document::Timing;
use quorate_core::{NodeId, Policy, Rule};

fn names(names: &str) -> Vec<String> {
    names.split_whitespace().map(str::to_owned).collect()
}

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn count(plan: &Plan, purpose: Purpose) -> usize {
    plan.nodes.iter().filter(|n| n.purpose == purpose).count()
}

fn refused(request: &Request) -> String {
    plan(request).unwrap_err().to_string()
}

// The quorum calculator.

/// Subsets of `nodes` nodes with `size` members, as bits.
fn subsets(nodes: u8, size: u8) -> Vec<u32> {
    (0u32..1 << nodes).filter(|s| s.count_ones() == u32::from(size)).collect()
}

/// Tries every N, R, W and D up to six nodes, with every set that can acknowledge or answer.
#[test]
fn quorum_laws_are_those_of_all_sets_of_nodes() {
    for nodes in 1..=6u8 {
        for (read, write) in (1..=nodes).flat_map(|r| (1..=nodes).map(move |w| (r, w))) {
            let quorum = Quorum { nodes, read, write, down: 0 };
            let (reads, writes) = (subsets(nodes, read), subsets(nodes, write));
            let meets = |a: u32, b: u32| a & b != 0;
            let strong = reads.iter().all(|r| writes.iter().all(|w| meets(*r, *w)));
            assert_eq!(quorum.is_strong(), strong, "{quorum}");
            let apart = writes.iter().any(|a| writes.iter().any(|b| !meets(*a, *b)));
            assert_eq!(quorum.writes_can_miss(), apart, "{quorum}");
            // By symmetry, every write is missed by the same number of reads.
            let miss = reads.iter().filter(|r| !meets(**r, writes[0])).count() as u64;
            assert_eq!(quorum.missing_reads(), (miss, reads.len() as u64), "{quorum}");
            for down in 0..nodes {
                with_down(Quorum { down, ..quorum }, &reads, &writes);
            }
        }
    }
}

fn with_down(quorum: Quorum, reads: &[u32], writes: &[u32]) {
    // By symmetry, it does not matter which nodes are down.
    let gone = (1u32 << quorum.down) - 1;
    let up = |s: &&u32| **s & gone == 0;
    let reads: Vec<u32> = reads.iter().filter(up).copied().collect();
    assert_eq!(quorum.reads_with_down(), !reads.is_empty(), "{quorum:?}");
    assert_eq!(quorum.writes_with_down(), writes.iter().any(|w| up(&w)), "{quorum:?}");
    assert_eq!(quorum.down <= quorum.reads_survive(), !reads.is_empty(), "{quorum:?}");
    let lost = writes.iter().any(|w| w & !gone == 0);
    assert_eq!(quorum.may_lose_with_down(), lost, "{quorum:?}");
    // Earlier writes are on any W nodes. Every read must reach one of their remaining copies.
    let met = reads.iter().all(|r| writes.iter().all(|w| r & w & !gone != 0));
    assert_eq!(quorum.is_strong_with_down(), !reads.is_empty() && met, "{quorum:?}");
}

/// The loss of nodes never makes a strong choice eventual while reads work.
#[test]
fn a_strong_choice_stays_strong_while_it_reads() {
    for nodes in 1..=16u8 {
        for (read, write) in (1..=nodes).flat_map(|r| (1..=nodes).map(move |w| (r, w))) {
            for down in 1..nodes {
                let verdict = judge(Quorum { nodes, read, write, down }).unwrap();
                let with = verdict.with_down.unwrap();
                assert!(!(verdict.strong && with.reads) || with.strong && !with.may_lose);
                assert!(verdict.because.iter().all(|s| s.ends_with('.')), "{verdict:?}");
            }
        }
    }
}

#[test]
fn advice_is_strong_and_survives_a_loss_if_possible() {
    for nodes in 1..=16u8 {
        let verdict = judge(Quorum { nodes, read: 1, write: 1, down: 0 }).unwrap();
        for advice in verdict.advice {
            let (read, write) = (advice.read, advice.write);
            let taken = Quorum { nodes, read, write, down: 0 };
            assert!(taken.is_strong(), "{taken} {advice:?}");
            let spare = u8::from(nodes >= 3);
            assert!(taken.reads_survive().min(taken.writes_survive()) >= spare, "{taken}");
        }
    }
}

#[test]
fn impossible_numbers_are_rejected() {
    let judge = |nodes, read, write, down| judge(Quorum { nodes, read, write, down });
    for (nodes, read, write, down) in [
        (0, 1, 1, 0),
        (17, 1, 1, 0),
        (3, 0, 1, 0),
        (3, 1, 0, 0),
        (3, 4, 1, 0),
        (3, 1, 4, 0),
        (3, 1, 1, 3),
    ] {
        assert!(judge(nodes, read, write, down).unwrap_err().to_string().contains("Use "));
    }
}

// Plans.

#[test]
fn the_default_plan_has_three_nodes_and_lists_its_assumptions() {
    let plan = plan(&Request::default()).unwrap();
    assert_eq!((plan.nodes.len(), plan.commits.copies), (3, 2));
    assert_eq!((plan.commits.timing, plan.commits.min_copies), (Timing::Quorum, None));
    for option in ["--reads", "--writes", "--capacity", "--rpo", "--survive", "--rtt", "--kind"] {
        assert!(plan.assumed.iter().any(|a| a.contains(option)), "{option}");
    }
}

#[test]
fn allowed_loss_needs_only_two_copies_and_a_witness() {
    let loss = Some(Loss::Time(ms(5000)));
    let near = Request { loss, reads: Some(0), ..Request::default() };
    let planned = plan(&near).unwrap();
    assert_eq!((count(&planned, Purpose::Ha), count(&planned, Purpose::Witness)), (2, 1));
    assert_eq!(planned.commits.timing, Timing::SemiSync);
    let far = Request {
        regions: names("eu us"),
        survive: Some(Domain::Region),
        witness_in: Some("ap".to_owned()),
        ..near
    };
    let planned = plan(&far).unwrap();
    assert_eq!(planned.commits.timing, Timing::Async);
    assert!(planned.cannot[0].contains("may lose"), "{:?}", planned.cannot);
    let witness = planned.nodes.iter().find(|n| n.purpose == Purpose::Witness).unwrap();
    assert_eq!(witness.region, "ap");
}

#[test]
fn a_region_that_must_hold_every_commit_gets_a_sync_node() {
    let request = Request {
        regions: names("eu us"),
        must_hold: Some("us".to_owned()),
        round_trips: vec![("us".to_owned(), "eu".to_owned(), ms(85))],
        ..Request::default()
    };
    let plan = plan(&request).unwrap();
    assert_eq!(plan.commits.timing, Timing::Sync);
    // A failover in eu needs a copy there, in addition to the one in us.
    assert_eq!(plan.commits.copies, 3);
    assert_eq!(plan.commits.costs[0].added, ms(86));
    assert!(plan.cannot.iter().any(|c| c.starts_with("Writes without n4")), "{:?}", plan.cannot);
}

#[test]
fn other_regions_get_a_distant_copy() {
    let plan = plan(&Request { regions: names("eu us"), ..Request::default() }).unwrap();
    let dr = plan.nodes.iter().find(|n| n.purpose == Purpose::Dr).unwrap();
    assert_eq!(dr.region, "us");
    assert!(plan.cannot.iter().any(|c| c.contains("quorate recover")), "{:?}", plan.cannot);
    // The writer keeps the majority if the link between the regions breaks.
    let home = plan.nodes.iter().filter(|n| n.region == "eu").count();
    assert!(home >= plan.votes.majority);
}

#[test]
fn contradictions_name_the_option_to_change() {
    let base = Request::default;
    let region = |regions: &str| Request {
        regions: names(regions),
        survive: Some(Domain::Region),
        ..base()
    };
    let cases = [
        (region("eu"), "--regions"),
        (region("eu us"), "--witness-in"),
        (Request { commit_max: Some(ms(10)), ..region("eu us ap") }, "--rpo"),
        (Request { recover_within: Some(ms(1000)), ..base() }, "--rto"),
        (
            Request { write_capacity: Some(100), writes: Some(71), ..base() },
            "shard the data over at least 2",
        ),
        (Request { kind: Some(Reads::Strong), reads: Some(3501), ..base() }, "--kind fresh"),
        (Request { reads: Some(1_000_000), ..base() }, "--capacity"),
        (Request { capacity: Some(1), ..base() }, "--capacity"),
        (Request { kind: Some(Reads::Stale(ms(0))), ..base() }, "--kind strong"),
        (Request { zones: Some(1), survive: Some(Domain::Zone), ..base() }, "--zones"),
        (Request { zones: Some(2), survive: Some(Domain::Zone), ..base() }, "--witness-in"),
        (Request { losses: Some(4), ..base() }, "--survive"),
        (Request { must_hold: Some("home".to_owned()), ..base() }, "--regions"),
        (Request { witness_in: Some("eu".to_owned()), ..region("eu us") }, "--witness-in"),
        (
            Request {
                regions: names("eu us"),
                must_hold: Some("us".to_owned()),
                loss: Some(Loss::Bytes(1)),
                ..base()
            },
            "--rpo none",
        ),
        (
            Request {
                loss: Some(Loss::Bytes(1000)),
                commit_max: Some(ms(0)),
                writes: Some(10_000),
                ..base()
            },
            "--rpo",
        ),
        (
            Request {
                round_trips: vec![("eu".to_owned(), "mars".to_owned(), ms(9))],
                ..region("eu us ap")
            },
            "mars",
        ),
    ];
    for (request, option) in cases {
        let error = refused(&request);
        assert!(error.contains(option), "{error}");
    }
}

#[test]
fn a_pause_counts_round_trips_and_flushes_up_to_their_limits() {
    let request = |round_trip, flush| Request {
        regions: names("eu"),
        round_trips: vec![("eu".to_owned(), "eu".to_owned(), ms(round_trip))],
        flush: Some(ms(flush)),
        ..Request::default()
    };
    let pause = |request| plan(&request).unwrap().recovery.faults[0].at_most;
    assert_eq!(pause(request(101, 1)) - pause(request(1, 1)), ms(1400));
    assert_eq!(pause(request(1, 101)) - pause(request(1, 1)), ms(2200));
    for (request, option) in [(request(1600, 1), "--rtt"), (request(1, 2500), "--flush")] {
        let error = refused(&request);
        assert!(error.contains("a failover bears") && error.contains(option), "{error}");
    }
}

#[test]
fn the_loss_of_a_host_takes_as_long_as_measured() {
    let plan = plan(&Request { recover_within: Some(ms(3000)), ..Request::default() }).unwrap();
    // Measured pauses take up to 2.05 s, so the limits must not promise less.
    let faults = &plan.recovery.faults;
    let host = &faults[1];
    assert!(host.at_most >= ms(2050) && host.at_most <= ms(2500), "{host:?}");
    assert!(faults[0].at_most < ms(1000), "{:?}", faults[0]);
    // A stuck disk takes longer than the limit, so the plan must list it.
    assert!(plan.cannot.iter().any(|c| c.contains("disk hangs")), "{:?}", plan.cannot);
}

fn domain_of(survive: Domain, node: &PlannedNode) -> String {
    match survive {
        Domain::Host => node.name.to_string(),
        Domain::Zone => format!("{} {}", node.region, node.zone),
        Domain::Region => node.region.clone(),
    }
}

/// The remaining nodes for every way to lose `losses` domains.
fn lost_each_way(plan: &Plan, survive: Domain, losses: usize) -> Vec<Vec<&PlannedNode>> {
    let mut groups: BTreeMap<String, Vec<&PlannedNode>> = BTreeMap::new();
    for node in &plan.nodes {
        groups.entry(domain_of(survive, node)).or_default().push(node);
    }
    let groups: Vec<Vec<&PlannedNode>> = groups.into_values().collect();
    (0u32..1 << groups.len())
        .filter(|lost| lost.count_ones() as usize == losses)
        .map(|lost| {
            let left = groups.iter().enumerate().filter(|(i, _)| lost & (1 << i) == 0);
            left.flat_map(|(_, nodes)| nodes.iter().copied()).collect()
        })
        .collect()
}

fn kinds() -> impl Strategy<Value = Reads> {
    prop::sample::select(vec![Reads::Fresh, Reads::Stale(ms(5000)), Reads::Reporting])
}

fn requests() -> impl Strategy<Value = Request> {
    let regions = prop::sample::select(vec!["eu", "eu us", "eu us ap", "eu us ap sa"]);
    let survive = prop::sample::select(vec![Domain::Host, Domain::Zone, Domain::Region]);
    let loss = prop::sample::select(vec![Loss::Nothing, Loss::Time(ms(10_000))]);
    let figures = (0u64..60_000, 1u64..3000, 3000u64..20_000, 30u8..=100);
    let places = (regions, survive, 1u8..=5, any::<bool>(), 1u8..=2);
    (figures, places, kinds(), loss, proptest::collection::vec(0u64..200, 6)).prop_map(
        |(
            (reads, writes, capacity, share),
            (regions, survive, zones, witness, losses),
            kind,
            loss,
            trips,
        )| {
            let regions = names(regions);
            let pairs = regions
                .iter()
                .enumerate()
                .flat_map(|(i, a)| regions.iter().skip(i + 1).map(move |b| (a.clone(), b.clone())));
            Request {
                reads: Some(reads),
                writes: Some(writes),
                capacity: Some(capacity),
                share_percent: Some(share),
                kind: Some(kind),
                round_trips: pairs.zip(trips).map(|((a, b), t)| (a, b, ms(t))).collect(),
                regions,
                survive: Some(survive),
                zones: Some(zones),
                witness_in: witness.then(|| "elsewhere".to_owned()),
                losses: Some(losses),
                loss: Some(loss),
                ..Request::default()
            }
        },
    )
}

/// The commit rule of a plan while all nodes follow.
fn rule(plan: &Plan) -> Rule {
    let cohort: BTreeSet<NodeId> =
        plan.nodes.iter().filter(|n| n.purpose == Purpose::Ha).map(|n| n.name).collect();
    let policy = match plan.commits.timing {
        Timing::Quorum => Policy::Copies(plan.commits.copies),
        Timing::Sync => {
            let all_of = plan.commits.sync_nodes.clone();
            Policy::Named { copies: plan.commits.copies, all_of }
        }
        Timing::SemiSync => Policy::Copies(2),
        Timing::Async => Policy::WriterOnly,
    };
    Rule { generation: 1, cohort, policy }
}

/// Rejects a request that has no plan, so that it does not count as a case that has passed.
fn assume_plan(request: &Request) -> Result<Plan, TestCaseError> {
    plan(request).map_err(|error| TestCaseError::reject(error.to_string()))
}

const CASES: u32 = 2000;
/// Many requests have too few zones or regions for their losses. A property fails beyond this.
const REJECTS_MAX: u32 = 2 * CASES;

proptest! {
    #![proptest_config(ProptestConfig {
        cases: CASES,
        max_global_rejects: REJECTS_MAX,
        ..ProptestConfig::default()
    })]

    /// After every planned loss, a majority of votes, an election and enough copies are possible.
    #[test]
    fn a_plan_survives_what_it_says(request in requests()) {
        let plan = assume_plan(&request)?;
        let survive = request.survive.unwrap();
        prop_assert!(plan.votes.voters % 2 == 1);
        prop_assert_eq!(plan.document.validate(), vec![]);
        let rule = rule(&plan);
        for left in lost_each_way(&plan, survive, usize::from(request.losses.unwrap())) {
            prop_assert!(left.len() >= plan.votes.majority, "{:?}", plan.votes);
            let left: BTreeSet<NodeId> = left.iter().map(|n| n.name).collect();
            // An election can conclude, so no acknowledged commit is lost (rule R5).
            prop_assert!(rule.election_satisfied(&left), "{:?} with only {:?}", rule, left);
            let copies = rule.cohort.intersection(&left).count();
            let data = plan.document.least_copies(rule.cohort.len());
            if matches!(plan.commits.timing, Timing::Quorum | Timing::Sync) {
                prop_assert!(copies >= usize::from(data), "writes stop with {copies} copies");
            }
        }
    }

    /// The remaining replicas can serve all reads, and no node that only reads is unnecessary.
    #[test]
    fn reads_are_carried_after_a_loss(request in requests()) {
        let plan = assume_plan(&request)?;
        let (reads, usable) = (request.reads.unwrap(), plan.reads.usable);
        let kind = request.kind.unwrap();
        let losses = usize::from(request.losses.unwrap());
        let carried = |nodes: &[&PlannedNode]| {
            let reporting = nodes.iter().filter(|n| n.purpose == Purpose::Reporting).count();
            let serving = nodes.iter().filter(|n| matches!(n.purpose, Purpose::Ha | Purpose::Read));
            let count = if kind == Reads::Reporting { reporting } else { serving.count().saturating_sub(1) };
            count as u64 * usable
        };
        let least = |plan: &Plan| {
            lost_each_way(plan, request.survive.unwrap(), losses).iter().map(|left| carried(left)).min().unwrap()
        };
        prop_assert!(least(&plan) >= reads, "{} of {reads} reads/s are served", least(&plan));
        prop_assert_eq!(plan.reads.after_loss as u64 * usable, least(&plan));
        let last = plan.nodes.iter().rposition(|n| matches!(n.purpose, Purpose::Read | Purpose::Reporting));
        if let Some(last) = last {
            let mut fewer = plan.clone();
            fewer.nodes.remove(last);
            prop_assert!(least(&fewer) < reads, "one node fewer still serves {reads} reads/s");
        }
    }

    /// Longer round-trips make neither commits nor recovery faster.
    #[test]
    fn waits_grow_with_the_round_trips(request in requests(), longer in proptest::collection::vec(0u64..100, 6)) {
        let request = Request { loss: Some(Loss::Nothing), ..request };
        let slower = Request {
            round_trips: request.round_trips.iter().zip(longer)
                .map(|((a, b, t), more)| (a.clone(), b.clone(), *t + ms(more)))
                .collect(),
            ..request.clone()
        };
        let fast = assume_plan(&request)?;
        let slow = assume_plan(&slower)?;
        for (fast, slow) in fast.commits.costs.iter().zip(&slow.commits.costs) {
            prop_assert!(fast.added <= slow.added);
            prop_assert!(fast.added_after_loss <= slow.added_after_loss);
            prop_assert!(fast.added <= fast.added_after_loss || fast.added_after_loss.is_zero());
            prop_assert!(fast.one_by_one >= slow.one_by_one);
        }
        for (fast, slow) in fast.recovery.faults.iter().zip(&slow.recovery.faults) {
            prop_assert!(fast.at_most <= slow.at_most);
        }
    }
}

/// A commit waits for the slowest copy of the fastest set of copies that completes it.
#[test]
fn a_commit_waits_for_the_fastest_commit_set() {
    let trips = [("eu", "us", 80), ("eu", "ap", 160), ("us", "ap", 110)];
    let request = Request {
        regions: names("eu us ap"),
        survive: Some(Domain::Region),
        round_trips: trips
            .iter()
            .map(|(a, b, t)| ((*a).to_owned(), (*b).to_owned(), ms(*t)))
            .collect(),
        flush: Some(ms(2)),
        ..Request::default()
    };
    let plan = plan(&request).unwrap();
    let added: Vec<(&str, Duration, Duration)> =
        plan.commits.costs.iter().map(|c| (&*c.region, c.added, c.added_after_loss)).collect();
    let wanted = [("eu", ms(82), ms(162)), ("us", ms(82), ms(112)), ("ap", ms(112), ms(162))];
    assert_eq!(added, wanted);
    assert!((plan.commits.costs[0].one_by_one - 1000.0 / 84.0).abs() < 1e-9);
}
