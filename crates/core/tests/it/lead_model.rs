//! Model of a change of the lead, over the real records of two clusters (rules R20 and R21).
//!
//! A message stays in the network for ever, so it may arrive late, twice or never. A killed command
//! is one whose next step is never taken. Each cluster has one WAL: `model` covers its nodes.

use quorate_core::authority::{Authority, Inheritance, Phase};
use quorate_core::follow::{Step, next_step};
use quorate_core::state::{Claim, Handover, Lead, LeadChange, Partner, Source, Stance};
use quorate_core::{
    Answer, Because, Change, Command, Lsn, Policy, Report, State, Term, TimelineId,
};
use stateright::{Checker, Model, Property};

use crate::fixture::{node, rule, state};

const SAFE: &str = "one cluster writes at most, and has every acknowledged commit";
const FINISHES: &str = "`lead` in either cluster makes that one write";
const AGREES: &str = "clusters that have heard each other do not both lead";

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Side {
    lead: Lead,
    authority: Authority,
    /// The timeline of each record.
    wal: Vec<TimelineId>,
    /// The last writer that resigned for a handover.
    resigned: Option<(Term, Lsn)>,
    /// Its messages, oldest first.
    asks: Vec<(u64, Option<Handover>)>,
    answers: Vec<Handover>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct World {
    sides: [Side; 2],
    /// The WAL up to the last acknowledged commit.
    acknowledged: Vec<TimelineId>,
    writes: u8,
    crashes: u8,
    seizures: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Act {
    Write,
    Replicate,
    Ask,
    Answer(usize),
    Resign,
    Abort,
    Give,
    Take(usize),
    Crash,
    Elect,
    Hear,
    Seize,
}

#[derive(Debug, Clone, Copy, Default)]
struct Pair {
    /// How often the lead may change.
    changes: u64,
    /// How often a writer fails.
    crashes: u8,
    /// How often an operator leads without the other.
    seizures: u8,
    /// The command takes a handover without waiting for its WAL.
    is_hasty: bool,
    /// Flaw: elections ignore the inherited WAL.
    without_r21: bool,
    /// Flaw: a cluster forgets that it has returned a handover.
    without_r20: bool,
}

impl Side {
    fn state(&self) -> State {
        State {
            lead: self.lead.clone(),
            authority: self.authority.clone(),
            ..state(1, Phase::Electing, None)
        }
    }

    fn apply(&mut self, change: impl Into<Change>) -> Option<()> {
        let mut state = self.state();
        let answer = state.apply(&Command { at: 0, change: change.into() });
        (self.lead, self.authority) = (Lead { rehearsed: None, ..state.lead }, state.authority);
        (answer == Answer::Done).then_some(())
    }

    fn writes(&self) -> bool {
        self.authority.phase == Phase::Serving
            && self.resigned.is_none_or(|(term, _)| term != self.authority.term)
    }

    fn end(&self) -> Inheritance {
        let (timeline, end) = (*self.wal.last().unwrap(), Lsn(self.wal.len() as u64));
        Inheritance { term: self.authority.term, timeline, end }
    }

    fn claim(&self) -> Option<Claim> {
        self.state().claim()
    }

    fn elect(&mut self) -> Option<()> {
        let (Inheritance { term, timeline, end }, because) = (self.end(), Because::default);
        let report = Report { term, timeline, lsn: end, forks: Vec::new() };
        let reports = ["a", "b"].map(|name| (node(name), report.clone())).into();
        self.apply(Change::Grant { term, node: node("a"), reports, because: because() })?;
        self.wal.push(self.authority.timeline_max);
        self.apply(Change::Opened { term, fork: end, next_xid: 0, because: because() })
    }
}

fn send<T: PartialEq>(sent: &mut Vec<T>, message: T) {
    if !sent.contains(&message) {
        sent.push(message);
    }
}

impl Pair {
    fn step(&self, world: &mut World, at: usize, act: Act) -> Option<()> {
        let [own, other] = world.sides.get_disjoint_mut([at, 1 - at]).unwrap();
        let (term, because) = (own.authority.term, Because::default());
        let (rule, follows) =
            (rule(1, "a b c", Policy::Copies(2)), own.lead.stance == Stance::Follows);
        match act {
            Act::Write if own.writes() => {
                world.writes = world.writes.checked_sub(1)?;
                own.wal.push(own.end().timeline);
                world.acknowledged.clone_from(&own.wal);
            }
            Act::Replicate if follows && other.wal.starts_with(&own.wal) => {
                own.wal.clone_from(&other.wal)
            }
            Act::Ask if follows => send(&mut own.asks, (own.lead.number, own.lead.given)),
            Act::Answer(nth) => {
                match other.asks.get(nth).map(|ask| next_step(&own.state(), ask.0, ask.1))? {
                    Step::Answer(handover) => send(&mut own.answers, handover),
                    Step::Propose(change) => {
                        let number = own.lead.number;
                        own.apply(*change)?;
                        if self.without_r20 {
                            own.lead.number = number;
                        }
                    }
                    Step::Refuse(_) => return None,
                }
            }
            Act::Resign if own.writes() && own.authority.switchover.is_some() => {
                own.resigned = Some((term, own.end().end))
            }
            Act::Abort if own.writes() => own.apply(Change::DropSwitchover { term, because })?,
            Act::Give => {
                own.resigned.and_then(|(term, end)| own.apply(LeadChange::Give { term, end }))?
            }
            Act::Take(nth) => {
                let handover = *other
                    .answers
                    .get(nth)
                    .filter(|it| self.is_hasty || own.end().end >= it.wal.end)?;
                own.apply(LeadChange::Take { handover, rule })?;
                own.authority.inherited.take_if(|_| self.without_r21);
            }
            Act::Crash => {
                world.crashes = world.crashes.checked_sub(1)?;
                own.apply(Change::BeginElection {
                    expect_term: term,
                    last_seen: None,
                    planned: false,
                    because,
                })?;
            }
            Act::Elect => own.elect()?,
            Act::Hear => own.apply(LeadChange::Yield { claim: other.claim()? })?,
            Act::Seize => {
                world.seizures = world.seizures.checked_sub(1)?;
                own.apply(LeadChange::Seize {
                    term,
                    wal: own.end(),
                    rule,
                    is_whole: false,
                    because,
                })?;
            }
            Act::Write | Act::Replicate | Act::Ask | Act::Resign | Act::Abort => return None,
        }
        Some(())
    }

    /// Whether a cluster writes after `quorate lead` there, if nothing else fails.
    fn finishes(&self, mut world: World, at: usize) -> bool {
        let other = 1 - at;
        for act in [Act::Resign, Act::Give, Act::Ask] {
            self.step(&mut world, at, act);
        }
        let answer = Act::Answer(world.sides[at].asks.len().saturating_sub(1));
        for act in [Act::Elect, answer, Act::Resign, Act::Give, answer] {
            self.step(&mut world, other, act);
        }
        let take = Act::Take(world.sides[other].answers.len().saturating_sub(1));
        for act in [Act::Replicate, take, Act::Elect] {
            self.step(&mut world, at, act);
        }
        world.sides[at].writes()
    }
}

impl Model for Pair {
    type State = World;
    type Action = (usize, Act);

    fn init_states(&self) -> Vec<World> {
        let State { cluster_id: id, authority, .. } = state(1, Phase::Electing, None);
        let (source, wal) =
            (Source::Cluster(Partner { id, ..Partner::default() }), vec![TimelineId(1)]);
        let mut east = Side {
            lead: Lead::default(),
            authority,
            wal,
            resigned: None,
            asks: Vec::new(),
            answers: Vec::new(),
        };
        let mut west = east.clone();
        west.apply(LeadChange::Follow { source: source.clone(), number: 0 }).unwrap();
        east.lead.other = Some(source);
        east.elect().unwrap();
        let rest = u8::from(self.seizures == 0);
        vec![World {
            sides: [east, west],
            acknowledged: Vec::new(),
            writes: rest,
            crashes: rest * self.crashes,
            seizures: self.seizures,
        }]
    }

    fn actions(&self, world: &World, all: &mut Vec<(usize, Act)>) {
        use Act::*;
        for (at, other) in world.sides.iter().rev().enumerate() {
            let acts =
                [Write, Replicate, Ask, Resign, Abort, Give, Crash, Elect, Hear, Seize].into_iter();
            let acts = acts
                .chain((0..other.asks.len()).map(Answer))
                .chain((0..other.answers.len()).map(Take));
            all.extend(acts.map(|act| (at, act)));
        }
    }

    fn next_state(&self, world: &World, (at, act): (usize, Act)) -> Option<World> {
        let mut next = world.clone();
        self.step(&mut next, at, act).map(|()| next)
    }

    fn within_boundary(&self, world: &World) -> bool {
        world.sides.iter().all(|side| {
            side.lead.number.max(side.lead.given.map_or(0, |it| it.number)) <= self.changes
        })
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(SAFE, |pair: &Self, world: &World| {
                let writers: Vec<_> = world.sides.iter().filter(|side| side.writes()).collect();
                let is_safe = writers.len() <= 1
                    && writers.iter().all(|side| side.wal.starts_with(&world.acknowledged));
                is_safe || world.seizures < pair.seizures
            }),
            Property::always(FINISHES, |pair: &Self, world: &World| {
                pair.is_hasty
                    || pair.seizures > 0
                    || (0..2).all(|at| pair.finishes(world.clone(), at))
            }),
            Property::always(AGREES, |pair: &Self, world: &World| {
                let mut world = world.clone();
                for at in 0..2 {
                    pair.step(&mut world, at, Act::Hear);
                }
                !world.sides.iter().all(|side| side.lead.leads())
            }),
            Property::sometimes(
                "the lead changes as often as it may",
                |pair: &Self, world: &World| {
                    world.sides.iter().any(|side| side.writes() && side.lead.number == pair.changes)
                },
            ),
        ]
    }
}

#[test]
fn one_cluster_leads_and_has_every_commit() {
    check(Pair { changes: 2, ..Pair::default() });
}

#[test]
#[ignore = "long, 2 min"]
fn the_same_holds_for_three_changes_and_a_failover() {
    check(Pair { changes: 3, crashes: 1, ..Pair::default() });
}

fn check(planned: Pair) {
    for pair in [planned, Pair { is_hasty: true, ..planned }, Pair { seizures: 2, ..planned }] {
        let checked = pair.checker().spawn_bfs().join();
        println!("{pair:?}: {} states", checked.unique_state_count());
        checked.assert_properties();
    }
}

#[test]
fn the_model_notices_a_missing_rule() {
    let hasty = Pair { changes: 2, is_hasty: true, ..Pair::default() };
    for pair in [Pair { without_r20: true, ..hasty }, Pair { without_r21: true, ..hasty }] {
        let failure = stateright::HasDiscoveries::AnyOf([SAFE].into());
        pair.checker().finish_when(failure).spawn_bfs().join().assert_any_discovery(SAFE);
    }
}
