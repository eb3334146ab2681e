//! All regions, the streams and copies between them, a join and a removal.

use quorate_regions::rules::conflict::Sides;
use quorate_regions::rules::removal::{self, Record, Step};
use quorate_regions::rules::{State, types};

use crate::invariants;
use crate::region::{Edit, Entry, KEYS, NAMES, Region, Rule, Status};

/// Rounds in which quiet regions must finish all work. More rounds mean a loop.
const ROUNDS_MAX: usize = 12;

/// One step of a history. Numbers are regions, the acting one first, modulo the number of regions.
/// An event that is impossible at its time does nothing.
#[derive(Debug, Clone)]
pub(crate) enum Event {
    Write(usize, Vec<Edit>),
    /// The region applies the next transaction of a peer.
    Deliver(usize, usize),
    /// The applier starts again, and repeats its last transaction unless it has stored its end.
    Repeat(usize, usize),
    /// The peer gets a new slot for the region, which must then copy all keys.
    LoseStream(usize, usize),
    /// The copy reads the next key, or writes the key that it has read.
    Copy(usize, usize),
    /// The region's clock moves by this much.
    Clock(usize, i64),
    Settle(usize),
    Judge,
    /// An operator decides a conflict, and restores the loser or not.
    Resolve(bool),
    Join,
    /// An operator removes a region, and names an heir. A history loses only one region.
    Remove {
        at: usize,
        lost: usize,
        heir: usize,
    },
    /// The region reads a peer's record of the removal, and takes its next step if that is due.
    Hello(usize, usize),
    /// All streams and copies run as far as they can.
    Drain,
    /// PostgreSQL discards all commit timestamps of the region.
    Freeze(usize),
    /// The region widens the type of the first column.
    Widen(usize),
}

/// A protection that a test leaves out, to show that the invariants need it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Guard {
    SavedTimestamps,
    EqualTypes,
}

/// A region's progress with one peer.
#[derive(Debug, Default)]
struct Link {
    /// The place of the next transaction in the peer's WAL.
    next: usize,
    /// Whether a restart makes the stream bring the transaction before `next` again.
    can_repeat: bool,
    /// The number of keys that the copy has yet to write.
    to_copy: usize,
    read: Option<(Entry, State)>,
    view: Option<Record<'static>>,
}

#[derive(Debug)]
pub(crate) struct World {
    pub(crate) rule: Rule,
    pub(crate) regions: Vec<Region>,
    /// The region that writes nothing any more. Peers read from it until they close its streams.
    pub(crate) lost: Option<usize>,
    pub(crate) without: Option<Guard>,
    /// The stored horizon. Regions keep later timestamps, and no clock goes back further.
    floor: i64,
    /// By receiver, then by sender.
    links: [[Link; NAMES.len()]; NAMES.len()],
}

impl World {
    pub(crate) fn new(rule: Rule, count: usize) -> Self {
        let region = |number| {
            let mut region = Region::new(number, rule);
            region.is_joining = false;
            region.own_keys = (number..KEYS).step_by(count).collect();
            region.entries[0].state.row = Some(rule.first_row());
            region
        };
        let regions = (0..count).map(region).collect();
        Self { rule, regions, lost: None, without: None, floor: 1, links: Default::default() }
    }

    /// Regions whose first column has a narrow type at first.
    pub(crate) fn narrow(rule: Rule, count: usize) -> Self {
        let mut world = Self::new(rule, count);
        world.regions.iter_mut().for_each(|region| region.is_narrow = true);
        world
    }

    /// Plays a history, lets the regions become quiet, and checks all invariants.
    pub(crate) fn play(rule: Rule, count: usize, events: &[Event]) -> Self {
        Self::new(rule, count).run(events)
    }

    pub(crate) fn run(mut self, events: &[Event]) -> Self {
        events.iter().for_each(|event| self.step(event));
        self.finish();
        self
    }

    pub(crate) fn remaining(&self) -> impl Iterator<Item = &Region> {
        self.numbers().into_iter().map(|number| &self.regions[number])
    }

    pub(crate) fn step(&mut self, event: &Event) {
        let count = self.regions.len();
        match *event {
            Event::Write(at, ref edits) if self.lost != Some(at % count) => {
                let existing = |edit: &Edit| match *edit {
                    Edit::Transfer(key, to) => Edit::Transfer(key, to % count),
                    other => other,
                };
                self.regions[at % count].write(&edits.iter().map(existing).collect::<Vec<_>>());
            }
            Event::Write(..) => {}
            Event::Deliver(to, from) => _ = self.deliver(to % count, from % count),
            Event::Repeat(to, from) => {
                let link = &mut self.links[to % count][from % count];
                link.next -= usize::from(std::mem::take(&mut link.can_repeat));
            }
            Event::LoseStream(to, from) => self.lose_stream(to % count, from % count),
            Event::Copy(to, from) => _ = self.copy(to % count, from % count),
            Event::Clock(at, by) => {
                let clock = &mut self.regions[at % count].clock;
                *clock = (*clock + by).max(self.floor);
            }
            Event::Settle(at) => self.regions[at % count].settle(),
            Event::Judge => self.judge(),
            Event::Resolve(keeps_loser) => self.regions[0].resolve(keeps_loser),
            Event::Join => self.join(),
            // The judge is never lost.
            Event::Remove { at, lost, heir } => {
                self.remove(at % count, (lost % count).max(1), heir % count);
            }
            Event::Hello(to, from) => self.hello(to % count, from % count),
            Event::Drain => self.drain(),
            Event::Freeze(at) => self.freeze(at % count),
            Event::Widen(at) => self.regions[at % count].is_narrow = false,
        }
        invariants::always(self);
    }

    /// Runs all background work until none is left, and checks the invariants of quiet regions.
    pub(crate) fn finish(&mut self) {
        self.regions.iter_mut().for_each(|region| region.is_narrow = false);
        for _ in 0..ROUNDS_MAX {
            let before = self.entries();
            for to in self.numbers() {
                for from in self.numbers() {
                    self.hello(to, from);
                    while self.copy(to, from) || self.deliver(to, from) {}
                }
                self.regions[to].settle();
                invariants::always(self);
            }
            self.judge();
            if self.is_idle() && before == self.entries() {
                return invariants::when_quiet(self);
            }
        }
        panic!("the judge, a removal or the parked rows never come to rest");
    }

    fn numbers(&self) -> Vec<usize> {
        (0..self.regions.len()).filter(|number| self.lost != Some(*number)).collect()
    }

    fn entries(&self) -> Vec<[Entry; KEYS]> {
        self.remaining().map(|region| region.entries.clone()).collect()
    }

    fn is_idle(&self) -> bool {
        let is_done = |region: &Region| region.removal.is_some_and(|(_, r)| r.step == Step::Done);
        self.horizon() == i64::MAX
            && (self.lost.is_none() || self.remaining().all(is_done))
            && self.regions[0].conflicts.iter().all(|c| c.status != Status::Waiting)
    }

    fn follows(&self, to: usize, from: usize) -> bool {
        let is_closed = self.regions[to].removal.is_some_and(|(_, r)| r.step >= Step::Closed);
        to != from && self.lost != Some(to) && !(self.lost == Some(from) && is_closed)
    }

    fn have_equal_types(&self, to: usize, from: usize) -> bool {
        let of = |at: usize| if self.regions[at].is_narrow { "narrow" } else { "wide" };
        self.without == Some(Guard::EqualTypes)
            || types::first_difference([("plain", of(to), of(from))]).is_none()
    }

    fn drain(&mut self) {
        for to in self.numbers() {
            for from in self.numbers() {
                while self.copy(to, from) || self.deliver(to, from) {}
            }
        }
    }

    /// Imitates `quorate.save_commits` and `quorate.forget`: only timestamps behind the horizon go.
    fn freeze(&mut self, at: usize) {
        let clocks = self.regions.iter().map(|region| region.clock);
        self.floor = self.floor.max(clocks.fold(self.horizon(), i64::min));
        // The heartbeats that move the horizon follow the transactions that could be repeated.
        self.links.iter_mut().flatten().for_each(|link| link.can_repeat = false);
        let is_unsaved = self.without == Some(Guard::SavedTimestamps);
        self.regions[at].freeze(if is_unsaved { i64::MAX } else { self.floor });
    }

    fn deliver(&mut self, to: usize, from: usize) -> bool {
        let next = self.regions[from].wal.get(self.links[to][from].next);
        let runs = self.follows(to, from) && self.have_equal_types(to, from);
        let Some(transaction) = next.filter(|_| runs).cloned() else {
            return false;
        };
        let stores_end = self.regions[to].apply(&transaction);
        let link = &mut self.links[to][from];
        (link.next, link.can_repeat) = (link.next + 1, !stores_end);
        true
    }

    fn lose_stream(&mut self, to: usize, from: usize) {
        if self.follows(to, from) {
            let link = &mut self.links[to][from];
            (link.next, link.can_repeat) = (self.regions[from].wal.len(), false);
            (link.to_copy, link.read) = (KEYS, None);
        }
    }

    fn copy(&mut self, to: usize, from: usize) -> bool {
        if self.links[to][from].to_copy == 0 || !self.have_equal_types(to, from) {
            return false;
        }
        let others = self.numbers().into_iter().filter(|number| ![to, from].contains(number));
        let others: Vec<_> = others.map(|number| NAMES[number].to_owned()).collect();
        let sides =
            Sides { home: NAMES[to], peer: NAMES[from], others: &others, horizon: self.floor };
        let link = &mut self.links[to][from];
        let key = KEYS - link.to_copy;
        match link.read.take() {
            None => {
                let peer = &self.regions[from];
                link.read = Some((peer.entries[key].clone(), peer.known(key)));
            }
            Some(entry) => {
                link.to_copy -= 1;
                self.regions[to].offer(key, &entry, sides);
            }
        }
        self.regions[to].is_joining &= self.is_copying(to);
        true
    }

    fn is_copying(&self, to: usize) -> bool {
        self.links[to].iter().any(|link| link.to_copy > 0)
    }

    /// The time before which all remaining regions have all changes.
    fn horizon(&self) -> i64 {
        let of_link = |to: usize, from: usize| {
            let link = &self.links[to][from];
            let unsent = self.regions[from].wal[link.next..].iter().map(|one| one.at);
            unsent.chain((link.to_copy > 0).then_some(0)).min().filter(|_| self.follows(to, from))
        };
        let all = 0..self.regions.len();
        let pairs = all.clone().flat_map(|to| all.clone().map(move |from| (to, from)));
        pairs.filter_map(|(to, from)| of_link(to, from)).min().unwrap_or(i64::MAX)
    }

    fn judge(&mut self) {
        let horizon = self.horizon();
        self.regions[0].judge(horizon);
    }

    fn join(&mut self) {
        let number = self.regions.len();
        if number < NAMES.len() && self.lost.is_none() {
            let (clock, is_narrow) = (self.floor, self.regions[0].is_narrow);
            self.regions.push(Region { clock, is_narrow, ..Region::new(number, self.rule) });
            (0..number).for_each(|from| self.lose_stream(number, from));
        }
    }

    fn remove(&mut self, at: usize, lost: usize, heir: usize) {
        let lost = self.lost.unwrap_or(lost);
        if at != lost && heir != lost && self.regions[at].removal.is_none() {
            self.lost = Some(lost);
            self.links[lost] = Default::default();
            let record = Record { heir: NAMES[heir], step: Step::Announced };
            self.regions[at].removal = Some((NAMES[lost], record));
        }
    }

    /// Imitates `learn` and `take_step` of `peers::supervise`.
    fn hello(&mut self, to: usize, from: usize) {
        let Some(lost) = self.lost.filter(|lost| ![to, from].contains(lost)) else { return };
        let record = |number: usize| self.regions[number].removal.map(|(_, record)| record);
        let (mut own, told) = (record(to), record(from));
        self.links[to][from].view = told;
        if let Some(told) = told.filter(|told| removal::adopts(own, *told)) {
            own = Some(Record { step: own.map_or(Step::Announced, |own| own.step), ..told });
        }
        let Some(mut own) = own else { return };
        let peers: Vec<_> = self.numbers().into_iter().filter(|peer| *peer != to).collect();
        let views: Vec<_> = peers.iter().map(|peer| self.links[to][*peer].view).collect();
        let step = removal::next(own, &views, self.is_copying(to));
        match step {
            Some(Step::Closed) => self.links[to][lost] = Link::default(),
            Some(Step::Copying) => {
                for peer in peers {
                    let link = &mut self.links[to][peer];
                    (link.to_copy, link.read) = (KEYS, None);
                }
            }
            Some(Step::Announced | Step::Done) | None => {}
        }
        own.step = step.unwrap_or(own.step);
        self.regions[to].removal = Some((NAMES[lost], own));
    }
}
