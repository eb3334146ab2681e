//! Model of a change of the lead, over the real records of two or three clusters (rules R20 and R21).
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

const IDS: [&str; 3] = ["0a", "0b", "0c"];

const SAFE: &str = "one cluster writes at most, and has every acknowledged commit";
const FINISHES: &str = "`lead` in either cluster makes that one write";
const AGREES: &str = "no two clusters lead once they have heard each other";
const APART: &str = "no two clusters write one timeline";

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Side {
    id: &'static str,
    lead: Lead,
    authority: Authority,
    /// The timeline of each record.
    wal: Vec<TimelineId>,
    /// The last writer that resigned for a handover.
    resigned: Option<(Term, Lsn)>,
    /// Its messages, oldest first, each with its receiver.
    asks: Vec<(usize, u64, Option<Handover>)>,
    answers: Vec<(usize, Handover)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct World {
    sides: Vec<Side>,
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
    /// Whether the leader has a second follower.
    has_third: bool,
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
    /// Flaw: a cluster gives its open handover to any follower that asks.
    answers_anybody: bool,
}

impl Side {
    fn state(&self) -> State {
        State {
            cluster_id: self.id.to_owned(),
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

    /// The cluster that it follows, or has dealt with last.
    fn other(&self) -> usize {
        IDS.iter().position(|id| *id == self.lead.partner().unwrap().id).unwrap()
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
    fn step(&self, world: &mut World, (at, with): (usize, usize), act: Act) -> Option<()> {
        let [own, other] = world.sides.get_disjoint_mut([at, with]).unwrap();
        let is_source = own.other() == with;
        let (term, because) = (own.authority.term, Because::default());
        let (rule, follows) =
            (rule(1, "a b c", Policy::Copies(2)), own.lead.stance == Stance::Follows);
        match act {
            Act::Write if own.writes() => {
                world.writes = world.writes.checked_sub(1)?;
                own.wal.push(own.end().timeline);
                world.acknowledged.clone_from(&own.wal);
            }
            Act::Replicate if follows && is_source && other.wal.starts_with(&own.wal) => {
                own.wal.clone_from(&other.wal)
            }
            Act::Ask if follows && is_source => {
                send(&mut own.asks, (with, own.lead.number, own.lead.given))
            }
            Act::Answer(nth) => {
                let (_, number, given) = *other.asks.get(nth).filter(|ask| ask.0 == at)?;
                let is_anybody = self.answers_anybody && follows;
                let asker = IDS[if is_anybody { own.other() } else { with }];
                match next_step(&own.state(), asker, number, given) {
                    Step::Answer(handover) => send(&mut own.answers, (with, handover)),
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
                let (to, handover) = *other.answers.get(nth)?;
                if to != at || !self.is_hasty && own.end().end < handover.wal.end {
                    return None;
                }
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
            self.step(&mut world, (at, other), act);
        }
        let answer = Act::Answer(world.sides[at].asks.len().saturating_sub(1));
        for act in [Act::Elect, answer, Act::Resign, Act::Give, answer] {
            self.step(&mut world, (other, at), act);
        }
        let take = Act::Take(world.sides[other].answers.len().saturating_sub(1));
        for act in [Act::Replicate, take, Act::Elect] {
            self.step(&mut world, (at, other), act);
        }
        world.sides[at].writes()
    }

    /// Each cluster with each other one.
    fn pairs(&self) -> impl Iterator<Item = (usize, usize)> + use<> {
        let all = 0..if self.has_third { 3 } else { 2 };
        let pairs = all.clone().flat_map(move |at| all.clone().map(move |with| (at, with)));
        pairs.filter(|(at, with)| at != with)
    }
}

impl Model for Pair {
    type State = World;
    type Action = ((usize, usize), Act);

    fn init_states(&self) -> Vec<World> {
        let partner = |at: usize| Partner { id: IDS[at].to_owned(), ..Partner::default() };
        let side = |at: usize| {
            let mut others = self.pairs().filter(|pair| pair.0 == at).map(|pair| partner(pair.1));
            let source = Source::Cluster(others.next().unwrap());
            let mut side = Side {
                id: IDS[at],
                lead: Lead::default(),
                authority: state(1, Phase::Electing, None).authority,
                wal: vec![TimelineId(1)],
                resigned: None,
                asks: Vec::new(),
                answers: Vec::new(),
            };
            match at {
                0 => side.elect().unwrap(),
                _ => side.apply(LeadChange::Follow { source: source.clone(), number: 0 }).unwrap(),
            }
            (side.lead.other, side.lead.further) = (Some(source), others.collect());
            side
        };
        let rest = u8::from(self.seizures == 0);
        vec![World {
            sides: (0..if self.has_third { 3 } else { 2 }).map(side).collect(),
            acknowledged: Vec::new(),
            writes: rest,
            crashes: rest * self.crashes,
            seizures: self.seizures,
        }]
    }

    fn actions(&self, world: &World, all: &mut Vec<Self::Action>) {
        use Act::*;
        for (at, with) in self.pairs() {
            let other = &world.sides[with];
            let own = [Write, Replicate, Ask, Resign, Abort, Give, Crash, Elect, Seize].into_iter();
            let acts = own
                .filter(|_| world.sides[at].other() == with)
                .chain([Hear])
                .chain((0..other.asks.len()).map(Answer))
                .chain((0..other.answers.len()).map(Take));
            all.extend(acts.map(|act| ((at, with), act)));
        }
    }

    fn next_state(&self, world: &World, (pair, act): Self::Action) -> Option<World> {
        let mut next = world.clone();
        self.step(&mut next, pair, act).map(|()| next)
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
                    || pair.has_third
                    || (0..2).all(|at| pair.finishes(world.clone(), at))
            }),
            Property::always(AGREES, |pair: &Self, world: &World| {
                let mut world = world.clone();
                for both in pair.pairs() {
                    pair.step(&mut world, both, Act::Hear);
                }
                world.sides.iter().filter(|side| side.lead.leads()).count() <= 1
            }),
            Property::always(APART, |pair: &Self, world: &World| {
                let timeline = |at: usize| Some(world.sides[at].authority.reign()?.timeline);
                pair.pairs()
                    .all(|(at, with)| timeline(at).is_none() || timeline(at) != timeline(with))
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

#[test]
#[ignore = "long, 2 min"]
fn the_same_holds_for_one_change_with_two_followers() {
    check(Pair { has_third: true, changes: 1, ..Pair::default() });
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
    let careless = Pair { has_third: true, answers_anybody: true, changes: 1, ..Pair::default() };
    for pair in [Pair { without_r20: true, ..hasty }, Pair { without_r21: true, ..hasty }, careless]
    {
        let failure = stateright::HasDiscoveries::AnyOf([SAFE].into());
        pair.checker().finish_when(failure).spawn_bfs().join().assert_any_discovery(SAFE);
    }
}
