//! Regions that change their schema: one table, whose rows have a value and perhaps a further column.
//!
//! The model imitates the triggers, the streams and the copies, and leaves each decision to
//! `rules::migration` and `rules::conflict`. All regions share one clock, so the result must be that of
//! all commits in one database, in their order.

use std::collections::BTreeMap;

use quorate_regions::rules::conflict::{Change, decide};
use quorate_regions::rules::migration::{self, Action, Peer, View};
use quorate_regions::rules::{State, Version};

/// Rounds in which quiet regions must finish all work.
const ROUNDS_MAX: usize = 40;
/// The check constraint allows only smaller values.
const BOUND: u64 = 3;

/// A schema change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ddl {
    /// Additive: adds a further column with a constant default, or drops it.
    ToggleColumn,
    /// Needs quiet: rewrites each value.
    ChangeType,
    /// Needs quiet: adds a check, after an update of the rows that violate it, or drops the check.
    ToggleCheck,
    /// Needs quiet.
    Truncate,
    Hold,
    Release,
    Move(usize),
}

/// One step of a history. Numbers are regions, modulo their number. An impossible event does nothing.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Event {
    /// The region writes a key, or deletes it.
    Write(usize, u8, Option<u64>),
    /// The schema region runs a statement, or begins a migration.
    Run(Ddl),
    /// The migration's command ends or dies.
    Expire,
    /// The region applies the next record of a peer's stream, or closes the gap before it.
    Deliver(usize, usize),
    LoseStream(usize, usize),
    /// The region takes a peer's newer rows, which also ends a copy.
    Repair(usize, usize),
    /// The region takes its next step in a migration, and writes a heartbeat.
    Step(usize),
}

/// A protection that a test leaves out, to show that the result needs it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Guard {
    Quiet,
    Drained,
    Marks,
    EqualSchemas,
    EmptyingAfterGap,
    CompleteRows,
}

#[derive(Debug, Clone)]
enum Record {
    /// A row, and the schema change that added its further column.
    Row(u8, State, Option<u64>),
    Schema(Logged),
    Heartbeat(Peer),
}

#[derive(Debug, Clone, Copy)]
struct Logged {
    number: u64,
    region: usize,
    ddl: Ddl,
    at: i64,
}

#[derive(Debug, Clone, Default)]
struct Table {
    rows: BTreeMap<u8, State>,
    /// The schema change that added the further column.
    column: Option<u64>,
    has_check: bool,
}

#[derive(Debug, Clone, Default)]
struct Region {
    table: Table,
    log: Vec<Logged>,
    leader: usize,
    view: View,
    wal: Vec<Record>,
    /// By peer: the place of the next record, and whether the stream has a gap.
    streams: BTreeMap<usize, (usize, bool)>,
    heard: BTreeMap<usize, Peer>,
}

pub(crate) struct World {
    regions: Vec<Region>,
    /// One database that has taken all commits.
    single: Table,
    clock: i64,
    without: Option<Guard>,
    /// The number of changes that have needed quiet.
    pub(crate) breaking: usize,
}

impl Ddl {
    fn needs_quiet(self) -> bool {
        matches!(self, Self::ChangeType | Self::ToggleCheck | Self::Truncate)
    }
}

fn value(state: &State) -> Option<u64> {
    state.row.as_ref()?[0].as_ref()?.parse().ok()
}

impl Table {
    fn apply(&mut self, key: u8, mut new: State, column: Option<u64>) {
        if let Some(row) = new.row.as_mut().filter(|_| column != self.column) {
            row[1] = None;
        }
        let change = Change { old: None, new };
        let local = self.rows.entry(key).or_default();
        if decide(&change, local, &[]).applies {
            assert!(
                !self.has_check || value(&change.new) < Some(BOUND),
                "a row violates the check"
            );
            *local = change.new;
        }
    }

    fn change(&mut self, ddl: Ddl, number: u64, version: &Version) {
        let rows = self.rows.values_mut().filter(|state| state.row.is_some());
        match ddl {
            Ddl::ToggleColumn => {
                self.column = self.column.xor(Some(number));
                rows.flat_map(|state| &mut state.row).for_each(|row| row[1] = None);
            }
            Ddl::ChangeType => rows.for_each(|state| {
                let next = value(state)
                    .map(|value| if value < BOUND { (value + 1) % BOUND } else { value + 1 });
                state.row.iter_mut().for_each(|row| row[0] = next.map(|it| it.to_string()));
                state.version.clone_from(version);
            }),
            Ddl::ToggleCheck => {
                self.has_check ^= true;
                let fits = |state: &State| !self.has_check || value(state) < Some(BOUND);
                assert!(self.rows.values().all(fits), "the change fails in a region");
            }
            Ddl::Truncate => self.rows.clear(),
            Ddl::Hold | Ddl::Release | Ddl::Move(_) => {}
        }
    }

    fn visible(&self) -> Vec<(u8, &Vec<Option<String>>)> {
        self.rows.iter().filter_map(|(key, state)| Some((*key, state.row.as_ref()?))).collect()
    }
}

impl Region {
    fn run(&mut self, logged: Logged) {
        let Logged { number, region, ddl, at } = logged;
        self.table.change(ddl, number, &Version { at, region: region.to_string() });
        self.log.push(logged);
        (self.view.changes, self.leader) = (number, region);
        match ddl {
            Ddl::Hold => self.view.open = Some(number),
            Ddl::Release => (self.view.open, self.view.is_running) = (None, false),
            Ddl::Move(to) => self.leader = to,
            Ddl::ToggleColumn | Ddl::ChangeType | Ddl::ToggleCheck | Ddl::Truncate => {}
        }
    }

    fn beat(&mut self) {
        let View { changes, held, drained, .. } = self.view;
        self.wal.push(Record::Heartbeat(Peer { changes, held, drained, ..Peer::default() }));
    }
}

impl World {
    /// Plays a history, lets the regions become quiet, and checks the result.
    pub(crate) fn play(count: usize, without: Option<Guard>, events: &[Event]) -> Self {
        let region = |own| {
            let peers = (0..count).filter(move |peer| *peer != own);
            let heard = peers.clone().map(|peer| (peer, Peer::default())).collect();
            Region {
                streams: peers.map(|peer| (peer, (0, false))).collect(),
                heard,
                ..Region::default()
            }
        };
        let regions = (0..count).map(region).collect();
        let mut world = Self { regions, single: Table::default(), clock: 0, without, breaking: 0 };
        events.iter().for_each(|event| world.step(*event));
        world.step(Event::Expire);
        for _ in 0..ROUNDS_MAX {
            for (to, from) in (0..count).flat_map(|to| (0..count).map(move |from| (to, from))) {
                while world.deliver(to, from) {}
                if world.regions[to].heard.get(&from).is_some_and(|peer| peer.is_copying) {
                    world.repair(to, from);
                }
            }
            (0..count).for_each(|at| world.take_step(at));
        }
        for region in &world.regions {
            assert_eq!(
                region.view.changes, world.regions[0].view.changes,
                "a stream waits for ever"
            );
            assert!(!region.view.is_holding, "a region holds its writes for ever");
            assert_eq!(region.table.visible(), world.single.visible(), "a region has other rows");
        }
        world
    }

    fn step(&mut self, event: Event) {
        let count = self.regions.len();
        match event {
            Event::Write(at, key, value) => self.write(at % count, key, value),
            Event::Run(Ddl::Move(to)) => self.run(Ddl::Move(to % count)),
            Event::Run(ddl) => self.run(ddl),
            Event::Expire => self.regions.iter_mut().for_each(|it| it.view.has_expired = true),
            Event::Deliver(to, from) => _ = self.deliver(to % count, from % count),
            Event::LoseStream(to, from) => {
                self.regions[to % count].streams.entry(from % count).and_modify(|it| it.1 = true);
            }
            Event::Repair(to, from) => self.repair(to % count, from % count),
            Event::Step(at) => self.take_step(at % count),
        }
    }

    fn write(&mut self, at: usize, key: u8, value: Option<u64>) {
        let region = &mut self.regions[at];
        if region.view.is_holding || region.table.has_check && value >= Some(BOUND) {
            return;
        }
        self.clock += 1;
        let column = region.table.column;
        let row =
            value.map(|it| vec![Some(it.to_string()), column.map(|_| self.clock.to_string())]);
        let state = State { version: Version { at: self.clock, region: at.to_string() }, row };
        region.table.apply(key, state.clone(), column);
        self.single.apply(key, state.clone(), column);
        region.wal.push(Record::Row(key, state, column));
    }

    /// Imitates `quorate.need_quiet` and `quorate.log_change`.
    fn run(&mut self, ddl: Ddl) {
        let Some(at) = (0..self.regions.len()).find(|at| self.regions[*at].leader == *at) else {
            return;
        };
        let view = &self.regions[at].view;
        let is_quiet = view.is_running || self.without == Some(Guard::Quiet);
        if ddl.needs_quiet() && !is_quiet
            || matches!(ddl, Ddl::Hold | Ddl::Move(_)) && view.open.is_some()
        {
            return;
        }
        if ddl == Ddl::ToggleCheck {
            let rows = self.regions[at].table.rows.clone();
            let violating = rows.iter().filter(|(_, state)| value(state) >= Some(BOUND));
            violating.for_each(|(key, _)| self.write(at, *key, Some(0)));
        }
        self.clock += 1;
        self.breaking += usize::from(ddl.needs_quiet());
        let region = &mut self.regions[at];
        let logged = Logged { number: region.view.changes + 1, region: at, ddl, at: self.clock };
        region.view.has_expired &= ddl != Ddl::Hold;
        region.run(logged);
        region.wal.push(Record::Schema(logged));
        self.single.change(ddl, logged.number, &Version { at: self.clock, region: at.to_string() });
    }

    fn deliver(&mut self, to: usize, from: usize) -> bool {
        let Some(&(next, has_gap)) = self.regions[to].streams.get(&from) else { return false };
        if has_gap {
            return self.catch_up(to, from);
        }
        let Some(record) = self.regions[from].wal.get(next).cloned() else { return false };
        let region = &mut self.regions[to];
        let waits = |needs| migration::must_wait(region.view.changes, needs);
        match record {
            Record::Heartbeat(it) if waits(it.changes) && self.without != Some(Guard::Marks) => {
                return false;
            }
            Record::Schema(logged) if waits(logged.number - 1) => return false,
            Record::Schema(logged)
                if !migration::may_run(
                    logged.ddl.needs_quiet(),
                    region.heard[&from].is_copying,
                ) && self.without != Some(Guard::CompleteRows) =>
            {
                return self.catch_up(to, from);
            }
            Record::Heartbeat(it) => {
                region
                    .heard
                    .entry(from)
                    .and_modify(|old| *old = Peer { is_copying: old.is_copying, ..it });
            }
            Record::Schema(logged) => {
                region.run(logged);
                region.beat();
            }
            Record::Row(key, state, column) => region.table.apply(key, state, column),
        }
        region.streams.insert(from, (next + 1, false));
        true
    }

    /// Imitates `peers::catch_up`.
    fn catch_up(&mut self, to: usize, from: usize) -> bool {
        let (peer, region) = (self.regions[from].clone(), &mut self.regions[to]);
        let missing = peer.log.iter().skip(region.log.len()).take_while(|it| it.region == from);
        let mut has_emptied = false;
        for logged in missing {
            if logged.ddl.needs_quiet() && self.without != Some(Guard::EmptyingAfterGap) {
                region.table.rows.clear();
                has_emptied = true;
            }
            region.run(Logged { at: 0, ..*logged });
        }
        region.beat();
        for (other, heard) in &mut region.heard {
            heard.is_copying |= *other == from || has_emptied;
        }
        let is_closed = region.log.len() >= peer.log.len();
        if is_closed {
            region.streams.insert(from, (peer.wal.len(), false));
        }
        is_closed
    }

    fn repair(&mut self, to: usize, from: usize) {
        let (peer, region) = (self.regions[from].clone(), &mut self.regions[to]);
        let may = migration::may_repair(
            region.view.changes + 1,
            peer.view.changes + 1,
            region.view.is_running,
        );
        if region.streams.get(&from).is_some_and(|(_, has_gap)| !has_gap)
            && (may || self.without == Some(Guard::EqualSchemas))
        {
            let newer = |(key, state): &(u8, State)| {
                region.table.rows.get(key).is_none_or(|own| own.version < state.version)
            };
            for (key, state) in peer.table.rows.into_iter().filter(newer).collect::<Vec<_>>() {
                region.table.apply(key, state, peer.table.column);
            }
            region.heard.entry(from).and_modify(|heard| heard.is_copying = false);
        }
    }

    /// Imitates `upkeep::hold`.
    fn take_step(&mut self, at: usize) {
        let region = &mut self.regions[at];
        let peer = |(number, heard): (&usize, &Peer)| {
            let drained =
                if self.without == Some(Guard::Drained) { heard.held } else { heard.drained };
            Peer { leads: *number == region.leader, drained, ..heard.clone() }
        };
        let peers = region.heard.iter().map(peer).collect();
        let view = &mut region.view;
        (view.leads, view.peers) = (region.leader == at, peers);
        match migration::next(view) {
            Some(Action::Hold) => view.is_holding = true,
            Some(Action::ReportHeld(open)) => view.held = open,
            Some(Action::ReportDrained(open)) => view.drained = open,
            Some(Action::Run(_)) => view.is_running = true,
            Some(Action::Resume) => (view.is_holding, view.held, view.drained) = (false, 0, 0),
            Some(Action::Release) => self.run(Ddl::Release),
            None => {}
        }
        self.regions[at].beat();
    }
}
