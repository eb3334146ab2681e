//! A model of the authority protocol whose transitions are the production functions.
//!
//! `node::decide` decides the steps of nodes. Only `State::apply` changes the record, and calls
//! `authority::judge`. `report::on_history` checks links, and `Rule::safe_position` commits.
//!
//! Within the bounds of a scenario, the checker tries every order of writes, deliveries, crashes,
//! late updates, elections and rule changes. There is no coordinator: the checker proposes every
//! change at every moment, because safety depends only on the checks in the record.
//!
//! Simplified:
//!
//! - Consensus is one register, which nodes read late.
//! - WAL is a list of records, and a position is their number.
//! - There are no clocks, leases or data files.
//! - Feedback survives the cut of its link. A lost message is one that is never delivered.
//!
//! Each [`Flaw`] removes one rule, and a test checks that the model then fails.

mod checks;
mod step;
mod tails;
mod told;
mod world;

use std::collections::BTreeMap;

use quorate_core::authority::{Phase, Reign, judge};
use quorate_core::document::RewindMethod;
use quorate_core::invariant::Invariant;
use quorate_core::{Because, Change, NodeId, Policy, Report, State, Term, TimelineId};
use stateright::{Model, Property};

pub(crate) use checks::full;
use step::{adopt, open, settle, step};
pub(crate) use told::{Scripted, verdict};
use world::{Node, Own, Process, World, founded, name, rule, shared_rule, shared_state};

/// A rule of the protocol that the model breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flaw {
    None,
    /// R1: a second node is granted a term that has a writer.
    GrantedTwice,
    /// R3: a node keeps its link after its promise.
    NoCut,
    /// R3: a node reports before it is frozen.
    ReportBeforeCut,
    /// R5: an election concludes with one report too few.
    SmallQuorum,
    /// R5: the report of any former writer that is still on its timeline is enough.
    AnyWriter,
    /// R5: so is that of the last writer that opened, although a later term was granted.
    LastOpened,
    /// R8: elections compare only positions, not terms.
    LsnOnly,
    /// R4: a writer accepts standbys with any history.
    NoLineage,
    /// A rule change closes before its barrier is held.
    NoBarrier,
    /// A writer adopts a rule before consensus has it.
    ApplyBeforeRecord,
    /// R2: a crash forgets the promise.
    VolatilePromise,
    /// R2: a node that lost its promise uses the term of the record instead.
    AmnesiaTrusted,
    /// R2: a node that lost its promise trusts an old record in which no commit needs its copy.
    OldRecord,
    /// R9: timelines get the number that PostgreSQL would choose, one above the old one.
    TimelineReused,
    /// R14: a node patches or rewinds to any writer, even one of an earlier term.
    RewoundToAnother,
    /// R10: a writer lets clients in before enough copies hold its marker.
    ServeEarly,
    /// R11: a restarted server serves in the same term without a marker.
    ServeAfterRestart,
    /// R2: a node follows a writer of an earlier term than it promised.
    FollowStale,
    /// R6: a writer adopts a rule that was opened in a later term.
    RuleUnbound,
    /// R6: a new writer uses the rule at its promotion instead of that of its grant, and opens
    /// before the record says so. Only both together do harm, because a rule opens only after that.
    GrantUnbound,
    /// R7: a writer outside the cohort counts as a copy.
    WriterOutside,
    /// R7: copies count without regard to the zones of the rule.
    ZonesUncounted,
    /// R25: a commit is released before the writer has flushed it.
    ReleasedUnflushed,
    /// R26: a standby with a wrong tail no longer counts, but the others release the commit.
    WrongTailOnlyUncounted,
    /// R27: a report leaves out the tail.
    TailUnreported,
    /// R27: the winner is promoted without its tail.
    TailUnreplayed,
    /// R27: a standby forgets its tail when it follows the next writer.
    TailDroppedAtFollow,
    /// R27: a new run overwrites WAL that only the tail has.
    TailOverwritten,
    /// R27: a tail counts beyond the fork of a later timeline.
    TailBeyondFork,
    /// R3: a node stores early WAL after its promise.
    TailAfterPromise,
    /// R28: positions alone decide whether a standby's WAL is the writer's.
    SeamUnchecked,
}

/// A property of scenarios with the overlapped flush.
const STANDBYS_ALIKE: &str = "a standby's WAL has the same bytes as its writer's";

/// Commit rules: the numbers of the nodes, and the policy.
pub(crate) type Rules = &'static [(&'static [usize], Policy)];

/// Bounds of an exploration.
#[derive(Clone, Debug)]
pub(crate) struct Scenario {
    pub(crate) title: &'static str,
    pub(crate) nodes: usize,
    /// The first rule, and those that are opened later, in this order.
    pub(crate) rules: Rules,
    /// Whether a rule may be opened while another change is open.
    pub(crate) supersede: bool,
    /// Whether a rule may need only the writer right after a grant.
    pub(crate) degrade: bool,
    pub(crate) terms: u8,
    pub(crate) writes: u8,
    pub(crate) crashes: u8,
    /// Number of promise files that may be lost while their nodes are down.
    pub(crate) forgets: u8,
    /// Number of records that the first writer has written, and no standby has.
    pub(crate) unsent: u8,
    /// Whether writers send early WAL. Their records then need a flush, or a crash loses them.
    pub(crate) overlaps: bool,
    /// Number of records that may be read before they are complete.
    pub(crate) tears: u8,
    /// How diverged nodes return.
    pub(crate) rewind_method: Option<RewindMethod>,
    /// Steps before the exploration begins.
    pub(crate) before: Vec<Happening>,
}

#[derive(Debug)]
pub(crate) struct Protocol {
    scenario: Scenario,
    flaw: Flaw,
    genesis: World,
}

/// A step of the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Happening {
    Write(usize),
    Replicate(usize),
    Feedback(usize),
    Flush(usize),
    /// The writer's node gets the flushed WAL from its WAL sender.
    Deliver(usize),
    ReadEarly(usize),
    ReadTorn(usize),
    /// A standby stores an early record.
    Store(usize),
    /// The writer learns of that.
    Answer(usize),
    Learn(usize),
    Step(usize),
    Crash(usize),
    Restart(usize),
    /// The promise file of a node that is down is lost.
    Forget(usize),
    Begin,
    Grant(usize),
    OpenRule,
    Degrade,
    /// Does what the broken rule forbids.
    Forbidden(usize),
}

impl Model for Protocol {
    type State = World;
    type Action = Happening;

    fn init_states(&self) -> Vec<World> {
        vec![self.begun()]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Happening>) {
        for i in 0..self.scenario.nodes {
            self.node_actions(world, i, actions);
            if world.overlaps {
                tails::actions(world, i, actions);
            }
        }
        let record = &world.record.value.authority;
        if world.term() < self.scenario.terms {
            actions.push(Happening::Begin);
        }
        match record.phase {
            Phase::Granted if self.flaw != Flaw::GrantedTwice => {}
            Phase::Electing | Phase::Granted => actions.extend(
                (0..self.scenario.nodes)
                    .filter(|i| world.reports.contains_key(&name(*i)))
                    .map(Happening::Grant),
            ),
            Phase::Serving if record.rules.len() == 1 || self.scenario.supersede => {
                if self.next_rule(world).is_some() {
                    actions.push(Happening::OpenRule);
                }
                if self.scenario.degrade {
                    actions.push(Happening::Degrade);
                }
            }
            Phase::Serving => {}
        }
    }

    fn next_state(&self, last: &World, action: Happening) -> Option<World> {
        let mut world = last.clone();
        match action {
            Happening::Write(i) => {
                let node = &mut world.nodes[i];
                node.wal.push((node.own.as_ref()?.term, world.next_id));
                node.unflushed += u8::from(world.overlaps);
                world.next_id += 1;
                settle(&mut world, self.flaw, i);
            }
            Happening::Replicate(i) => replicate(&mut world, i)?,
            Happening::Feedback(i) => feed_back(&mut world, self.flaw, i)?,
            Happening::Flush(i) => {
                let node = &mut world.nodes[i];
                node.unflushed = node.unflushed.checked_sub(1)?;
            }
            Happening::Deliver(i) => {
                tails::deliver(&mut world.nodes[i])?;
                settle(&mut world, self.flaw, i);
            }
            Happening::ReadEarly(i) => tails::read(&mut world, self.flaw, i, false)?,
            Happening::ReadTorn(i) => tails::read(&mut world, self.flaw, i, true)?,
            Happening::Store(i) => tails::store(&mut world, self.flaw, i)?,
            Happening::Answer(i) => {
                let writer = tails::answer(&mut world, i)?;
                settle(&mut world, self.flaw, writer);
            }
            Happening::Learn(i) => {
                let record = world.record.clone();
                world.nodes[i].known = record;
                world.nodes[i].current = true;
            }
            Happening::Step(i) => drop(step(&mut world, self.flaw, i)),
            Happening::Crash(i) => self.crash(&mut world, i),
            Happening::Restart(i) => self.restart(&mut world, i),
            Happening::Forget(i) => {
                world.forgets += 1;
                world.nodes[i].promised = 0;
            }
            Happening::Begin => {
                let expect_term = Term(u64::from(world.term()));
                let because = Because::default();
                let last_seen = None;
                let planned = false;
                world.apply(Change::BeginElection { expect_term, last_seen, planned, because });
            }
            Happening::Grant(i) => self.grant(&mut world, i)?,
            Happening::OpenRule => {
                let rule = self.next_rule(&world)?;
                self.open_rule(&mut world, rule)?;
            }
            Happening::Degrade => {
                let authority = &world.record.value.authority;
                let current = authority.rule()?;
                let cohort = [authority.writer?].into();
                if current.cohort == cohort {
                    return None;
                }
                let generation = current.generation + 1;
                let policy = Policy::Copies(1);
                let rule = quorate_core::Rule { generation, cohort, policy };
                self.open_rule(&mut world, rule)?;
            }
            Happening::Forbidden(i) => self.forbidden(&mut world, i)?,
        }
        (world != *last).then_some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let always =
            |what: Invariant, so: fn(&Self, &World) -> bool| Property::always(what.sentence(), so);
        vec![
            always(Invariant::AcknowledgedKept, |_, w| w.survives(&w.acked)),
            always(Invariant::ShownKept, |_, w| w.survives(&w.shown)),
            always(Invariant::OneWriterPerTerm, |_, w| w.one_writer_per_term()),
            Property::always(STANDBYS_ALIKE, |_, w| tails::standbys_are_alike(w)),
            Property::sometimes("a later term acknowledges", |_, w: &World| {
                w.acked.iter().any(|a| a.1 > 1)
            }),
            Property::sometimes("the last rule is in force alone", |m: &Self, w: &World| {
                m.scenario.rules.len() == 1
                    || m.next_rule(w).is_none() && w.record.value.authority.rules.len() == 1
            }),
        ]
    }
}

impl Scripted for Protocol {
    fn nodes(&self) -> usize {
        self.scenario.nodes
    }

    fn beginning(&self) -> (World, &[Happening]) {
        let mut world = self.genesis.clone();
        for id in 1..=self.scenario.unsent {
            world.nodes[0].wal.push((1, id));
            world.next_id = id + 1;
        }
        settle(&mut world, self.flaw, 0);
        (world, &self.scenario.before)
    }

    fn line(&self, world: &World, happening: &Happening) -> String {
        let term = world.term();
        match *happening {
            Happening::Write(i) => format!("# {} writes record {}", name(i), world.next_id),
            Happening::Replicate(i) => {
                let from = world.nodes[i].feed.map(|(from, _)| name(from as usize));
                format!("# {} gets the next record of {}", name(i), from.unwrap_or_default())
            }
            Happening::Feedback(i) => {
                let writer = world.nodes[i].feedback.map(|(writer, ..)| name(writer as usize));
                format!("# {} learns the position of {}", writer.unwrap_or_default(), name(i))
            }
            Happening::Flush(i) => format!("# {} flushes its next record", name(i)),
            Happening::Deliver(i) => format!("# {} compares its flushed records", name(i)),
            Happening::ReadEarly(i) => format!("# {} sends its next record early", name(i)),
            Happening::ReadTorn(i) => format!("# {} sends its next record torn", name(i)),
            Happening::Store(i) => format!("# {} stores a record in its tail", name(i)),
            Happening::Answer(i) => format!("# the writer learns of the tail of {}", name(i)),
            Happening::Learn(i) => format!("# {} reads the record of term {term}", name(i)),
            Happening::Step(i) => {
                let why = step(&mut world.clone(), self.flaw, i);
                let why: Vec<String> = why.iter().map(Because::to_string).collect();
                format!("# {}: {}", name(i), why.join("; "))
            }
            Happening::Crash(i) => format!("kill {}", name(i)),
            Happening::Restart(i) => format!("start {}", name(i)),
            Happening::Forget(i) => format!("forget promise {}", name(i)),
            Happening::Begin => format!("# term {} begins with an election", term + 1),
            Happening::Grant(i) => format!("# {} is granted term {term}", name(i)),
            Happening::OpenRule => "# the next commit rule is opened".to_owned(),
            Happening::Degrade => "# a commit rule with only the writer is opened".to_owned(),
            Happening::Forbidden(i) => {
                format!("# {} does what the broken rule forbids", name(i))
            }
        }
    }
}

impl Protocol {
    pub(crate) fn new(scenario: Scenario, flaw: Flaw) -> Self {
        let (cohort, policy) = &scenario.rules[0];
        let first = rule(first_generation(&scenario), cohort, policy.clone());
        let mut genesis = founded(scenario.nodes, &first, scenario.rewind_method);
        if scenario.overlaps {
            genesis.overlap(scenario.tears);
        }
        Self { scenario, flaw, genesis }
    }

    fn node_actions(&self, world: &World, i: usize, actions: &mut Vec<Happening>) {
        let node = &world.nodes[i];
        if node.feedback.is_some() {
            actions.push(Happening::Feedback(i));
        }
        if !node.up {
            actions.push(Happening::Restart(i));
            if world.forgets < self.scenario.forgets {
                actions.push(Happening::Forget(i));
            }
            return;
        }
        if node.own.is_some() && world.next_id <= self.scenario.writes {
            actions.push(Happening::Write(i));
        }
        if node.feed.is_some() {
            actions.push(Happening::Replicate(i));
        }
        if node.known != world.record || !node.current {
            actions.push(Happening::Learn(i));
        }
        actions.push(Happening::Step(i));
        if world.crashes < self.scenario.crashes {
            actions.push(Happening::Crash(i));
        }
        match self.flaw {
            Flaw::ReportBeforeCut
            | Flaw::ApplyBeforeRecord
            | Flaw::RuleUnbound
            | Flaw::GrantUnbound => {
                actions.push(Happening::Forbidden(i));
            }
            _ => {}
        }
    }

    fn next_rule(&self, world: &World) -> Option<quorate_core::Rule> {
        let current = world.record.value.authority.rule()?;
        let next = current.generation + 1 - first_generation(&self.scenario);
        let (cohort, policy) = self.scenario.rules.get(next as usize)?;
        Some(rule(current.generation + 1, cohort, policy.clone()))
    }

    fn open_rule(&self, world: &mut World, rule: quorate_core::Rule) -> Option<()> {
        let term = Term(u64::from(world.term()));
        let because = Because::default();
        world.apply(Change::OpenRule { term, rule, because }).then_some(())
    }

    fn grant(&self, world: &mut World, i: usize) -> Option<()> {
        if matches!(self.flaw, Flaw::GrantedTwice | Flaw::TimelineReused) {
            let mut wrong = State::clone(&world.record.value);
            match self.flaw {
                Flaw::GrantedTwice => wrong.authority.phase = Phase::Electing,
                _ => wrong.authority.timeline_max = TimelineId(0),
            }
            world.record = shared_state(wrong);
        }
        let mut reports = world.reports.clone();
        let record = &world.record.value.authority;
        match self.flaw {
            Flaw::LsnOnly => {
                for report in reports.values_mut() {
                    report.timeline = TimelineId(1);
                    report.forks.clear();
                }
            }
            Flaw::SmallQuorum if judge(record, &reports, 0).is_err() => {
                let missing = record.cohort().into_iter().find(|n| !reports.contains_key(n))?;
                forge(&mut reports, missing)?;
            }
            Flaw::AnyWriter | Flaw::LastOpened if judge(record, &reports, 0).is_err() => {
                let on_its_own = |r: &Reign| {
                    reports.get(&r.node).is_some_and(|report| report.owner() == r.timeline)
                };
                let last = record.reigns.iter().rfind(|r| r.fork.is_some())?.term;
                let believed = |r: &Reign| self.flaw == Flaw::AnyWriter || r.term >= last;
                record.reigns.iter().find(|r| believed(r) && on_its_own(r))?;
                for member in record.cohort() {
                    if !reports.contains_key(&member) {
                        forge(&mut reports, member)?;
                    }
                }
            }
            _ => {}
        }
        let election = judge(record, &reports, 0).ok()?;
        if !election.candidates.contains_key(&name(i)) {
            return None;
        }
        let (term, node) = (record.term, name(i));
        world
            .apply(Change::Grant { term, node, reports, because: Because::default() })
            .then_some(())
    }

    fn crash(&self, world: &mut World, i: usize) {
        world.crashes += 1;
        let node = &mut world.nodes[i];
        node.up = false;
        node.process = Process::Down;
        node.feed = None;
        node.own = None;
        node.wal = node.flushed().to_vec();
        node.unflushed = 0;
        node.diverged = 0;
        node.differs = 0;
        node.reported = 0;
        node.surrendered = 0;
        // After its restart, it reads the record from an old snapshot first.
        node.known = self.genesis.record.clone();
        node.current = false;
        if self.flaw == Flaw::VolatilePromise {
            node.promised = 1;
        }
    }

    fn restart(&self, world: &mut World, i: usize) {
        let authority = world.record.value.authority.clone();
        let node = &mut world.nodes[i];
        node.up = true;
        let serves = authority.phase == Phase::Serving && authority.writer == Some(name(i));
        if self.flaw != Flaw::ServeAfterRestart
            || !serves
            || u64::from(node.promised) != authority.term.0
        {
            return;
        }
        let Some(rule) = authority.rule() else { return };
        node.process = Process::Writer(node.line);
        let generation = rule.generation;
        node.own = Some(Own {
            term: node.promised,
            rule: shared_rule(rule),
            mark: None,
            marked: Some(generation),
            open: false,
            links: vec![None; self.scenario.nodes],
            early: None,
        });
        open(world, i);
    }

    fn forbidden(&self, world: &mut World, i: usize) -> Option<()> {
        match self.flaw {
            Flaw::ReportBeforeCut => {
                let (term, node) = (world.term(), &world.nodes[i]);
                if world.phase() != Phase::Electing || node.promised >= term {
                    return None;
                }
                let report = node.report(term);
                world.reports.entry(name(i)).or_insert(report);
            }
            Flaw::ApplyBeforeRecord => {
                let rule = self.next_rule(world)?;
                world.nodes[i].own.as_ref()?;
                adopt(world, i, &rule);
                settle(world, self.flaw, i);
            }
            Flaw::RuleUnbound => {
                let rule = world.record.value.authority.rule()?.clone();
                world.nodes[i].own.as_ref()?;
                adopt(world, i, &rule);
                settle(world, self.flaw, i);
            }
            Flaw::GrantUnbound => {
                let own = world.nodes[i].own.as_ref()?;
                if own.open || own.marked != Some(own.rule.value.generation) {
                    return None;
                }
                open(world, i);
            }
            _ => return None,
        }
        Some(())
    }
}

/// Adds a report without WAL for a node that has not reported.
fn forge(reports: &mut BTreeMap<NodeId, Report>, missing: NodeId) -> Option<()> {
    let mut forged = reports.values().next()?.clone();
    forged.timeline = TimelineId(1);
    forged.lsn = quorate_core::Lsn(0);
    reports.insert(missing, forged);
    Some(())
}

/// Generation of the first rule. A new cluster has a rule with only its first node.
fn first_generation(scenario: &Scenario) -> u64 {
    if scenario.rules[0].0 == [0] { 1 } else { 2 }
}

/// A standby receives and flushes the next record of its writer.
fn replicate(world: &mut World, i: usize) -> Option<()> {
    let (from, term) = world.nodes[i].feed?;
    let writer: &Node = &world.nodes[from as usize];
    let mine = &world.nodes[i].wal;
    if !writer.reigns_in(term) || !writer.wal.starts_with(mine) {
        return None;
    }
    let next = *writer.flushed().get(mine.len())?;
    let node = &mut world.nodes[i];
    node.wal.push(next);
    node.feedback = Some((from, term, node.wal.len() as u8));
    Some(())
}

/// A standby's position arrives at its writer.
fn feed_back(world: &mut World, flaw: Flaw, i: usize) -> Option<()> {
    let (writer, term, at) = world.nodes[i].feedback.take()?;
    let writer = writer as usize;
    if world.nodes[writer].reigns_in(term)
        && let Some(own) = world.nodes[writer].own.as_mut()
        && let Some(link) = own.links[i].as_mut()
    {
        *link = at.max(*link);
        own.early.iter_mut().for_each(|early| early.flushed(i, at));
        settle(world, flaw, writer);
    }
    Some(())
}
