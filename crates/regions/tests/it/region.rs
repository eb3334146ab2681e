//! One region with one table: its triggers, its applier, its copies and its judge.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::region::Merge;
use quorate_regions::rules::conflict::{Change, Sides, decide, repairs};
use quorate_regions::rules::judge::{first_in_order, is_concurrent, needs_judge};
use quorate_regions::rules::merge::{self, Arrival, Part};
use quorate_regions::rules::removal::{Record, Step};
use quorate_regions::rules::unique::{self, Placement};
use quorate_regions::rules::{Row, State, Version};

use crate::parts;

/// The regions, in the order that [`Rule::Order`] uses. The first region is the judge.
pub(crate) const NAMES: [&str; 5] = ["c", "a", "e", "b", "d"];
/// The number of primary keys. Key 0 has a row that is older than the rule.
pub(crate) const KEYS: usize = 4;
/// The place of the column that is merged, or that names the owner. A row has two columns.
pub(crate) const SPECIAL: usize = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rule {
    Owner,
    Latest,
    Order,
    Function,
    Ask,
    Merge(Merge),
    /// The latest change wins, and this many columns each have a unique key.
    Unique(usize),
}

/// One statement of an application.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Edit {
    /// Inserts or updates a key. The second value is an operand if the column is merged.
    Put(usize, u8, u8),
    Delete(usize),
    /// Gives the row of a key to a region.
    Transfer(usize, usize),
}

/// A local transaction as the stream carries it. The parts follow the change of their row.
#[derive(Debug, Clone)]
pub(crate) struct Transaction {
    pub(crate) at: i64,
    pub(crate) changes: Vec<(usize, Change, Vec<Part>)>,
}

/// The data of one key. A copy reads all of it at once.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) state: State,
    pub(crate) is_parked: bool,
    /// Ordered by writer.
    pub(crate) parts: Vec<Part>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Status {
    Decided,
    Waiting,
    Open,
}

/// The cause of a record in `quorate.conflict`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A stream has brought a conflicting change. The judge reads only these records.
    Streamed,
    Repaired,
    Parked,
    /// The judge or an operator has replaced the row.
    Judged,
}

/// A row of `quorate.conflict`.
#[derive(Debug, Clone)]
pub(crate) struct Conflict {
    pub(crate) key: usize,
    pub(crate) kind: Kind,
    pub(crate) change: Change,
    pub(crate) loser: State,
    /// The time of the later version.
    pub(crate) at: i64,
    pub(crate) status: Status,
}

#[derive(Debug)]
pub(crate) struct Region {
    pub(crate) name: &'static str,
    pub(crate) rule: Rule,
    pub(crate) clock: i64,
    pub(crate) is_joining: bool,
    pub(crate) entries: [Entry; KEYS],
    pub(crate) wal: Vec<Transaction>,
    pub(crate) conflicts: Vec<Conflict>,
    /// The keys that this region's sequence draws.
    pub(crate) own_keys: Vec<usize>,
    /// The name of the removed region, and this region's record of the removal.
    pub(crate) removal: Option<(&'static str, Record<'static>)>,
    /// The number of conflicts that the judge has found concurrent.
    pub(crate) verdicts: usize,
    /// For each key, the version whose timestamp the region has lost. Only invariants still know it.
    pub(crate) frozen: [Version; KEYS],
    /// Whether the first column has a narrow type, which rounds odd values down.
    pub(crate) is_narrow: bool,
}

impl Rule {
    pub(crate) fn merge(self) -> Option<Merge> {
        if let Self::Merge(how) = self { Some(how) } else { None }
    }

    pub(crate) fn has_judge(self) -> bool {
        matches!(self, Self::Order | Self::Function | Self::Ask)
    }

    pub(crate) fn collides(self, one: &Row, other: &Row) -> bool {
        matches!(self, Self::Unique(columns) if (0..columns).any(|at| one[at] == other[at]))
    }

    /// The columns in which the latest change wins.
    pub(crate) fn unmerged(self, row: &Option<Row>) -> Option<&[Option<String>]> {
        row.as_ref().map(|row| if self.merge().is_some() { &row[..SPECIAL] } else { &row[..] })
    }

    /// The row of key 0 at the start.
    pub(crate) fn first_row(self) -> Row {
        row("0", if self == Self::Owner { NAMES[0] } else { "1" })
    }
}

impl Edit {
    pub(crate) fn key(self) -> usize {
        let (Self::Put(key, ..) | Self::Delete(key) | Self::Transfer(key, _)) = self;
        key
    }
}

impl Entry {
    pub(crate) fn visible(&self) -> Option<&Row> {
        self.state.row.as_ref().filter(|_| !self.is_parked)
    }
}

pub(crate) fn row(plain: impl ToString, special: impl ToString) -> Row {
    vec![Some(plain.to_string()), Some(special.to_string())]
}

pub(crate) fn special(row: Option<&Row>) -> Option<&str> {
    row?[SPECIAL].as_deref()
}

impl Region {
    /// An empty region that has yet to copy the table.
    pub(crate) fn new(number: usize, rule: Rule) -> Self {
        Self {
            name: NAMES[number],
            rule,
            clock: 1,
            is_joining: true,
            entries: Default::default(),
            wal: Vec::new(),
            conflicts: Vec::new(),
            own_keys: Vec::new(),
            removal: None,
            verdicts: 0,
            frozen: Default::default(),
            is_narrow: false,
        }
    }

    /// The state of a key as the region can read it.
    pub(crate) fn known(&self, key: usize) -> State {
        let state = self.entries[key].state.clone();
        let is_frozen = state.version == self.frozen[key];
        if is_frozen { State { version: Version::default(), ..state } } else { state }
    }

    /// Loses the timestamps before a time. A tombstone without one is as good as forgotten.
    pub(crate) fn freeze(&mut self, before: i64) {
        for (entry, frozen) in self.entries.iter().zip(&mut self.frozen) {
            if entry.state.version.at < before {
                frozen.clone_from(&entry.state.version);
            }
        }
    }

    /// A row as this region's table stores it.
    fn stored(&self, mut row: Row) -> Row {
        if self.is_narrow {
            row[0] = row[0].as_deref().map(|value| (parts::number(value) / 2 * 2).to_string());
        }
        row
    }

    /// Imitates `quorate.check_write` and `quorate.check_owner`.
    pub(crate) fn may_write(&self, key: usize) -> bool {
        let has_right = match (special(self.entries[key].visible()), self.removal) {
            (None, _) => self.own_keys.contains(&key),
            (Some(owner), Some((removed, record))) if owner == removed => {
                record.step == Step::Done && record.heir == self.name
            }
            (Some(owner), _) => owner == self.name,
        };
        !self.is_joining && (self.rule != Rule::Owner || has_right)
    }

    /// Commits a transaction, without the statements that would fail or change no row.
    pub(crate) fn write(&mut self, edits: &[Edit]) {
        let version = self.next_version(edits.iter().map(|edit| edit.key()));
        let mut changes = Vec::new();
        for &edit in edits {
            if let Some(new) = self.edited(edit) {
                changes.push(self.change(edit.key(), new, &version));
            }
        }
        if !changes.is_empty() {
            self.wal.push(Transaction { at: version.at, changes });
        }
    }

    /// Applies a peer's transaction. Returns whether the applier stores the transaction's end in
    /// `quorate.progress.applied`. The product does so in further cases, so the model repeats more.
    pub(crate) fn apply(&mut self, transaction: &Transaction) -> bool {
        let mut stores_end = self.rule.has_judge();
        self.pass(transaction.at);
        let merged: &[usize] = if self.rule.merge().is_some() { &[SPECIAL] } else { &[] };
        for (key, change, parts) in &transaction.changes {
            let local = &self.entries[*key].state;
            let decision = decide(change, &self.known(*key), merged);
            stores_end |= decision.conflict.is_some();
            if decision.conflict.is_some() && !self.is_joining {
                let waits = self.is_judge() && needs_judge(change, decision);
                self.conflicts.push(Conflict {
                    key: *key,
                    kind: Kind::Streamed,
                    change: change.clone(),
                    loser: if decision.applies { local.clone() } else { change.new.clone() },
                    at: local.version.at.max(transaction.at),
                    status: if waits { Status::Waiting } else { Status::Decided },
                });
            }
            self.receive(*key, decision.applies.then_some(&change.new), parts, Arrival::Stream);
        }
        stores_end
    }

    /// Takes over a key that a copy has read, as `upkeep::repair` does. `known` is what the peer could
    /// read of the entry's state.
    pub(crate) fn offer(&mut self, key: usize, (theirs, known): &(Entry, State), sides: Sides<'_>) {
        // A forgotten tombstone is not copied. Only the invariants need its version.
        if *known == State::default() && self.entries[key].state == *known {
            self.frozen[key].clone_from(&theirs.state.version);
            self.entries[key].state.clone_from(&theirs.state);
        }
        let (rule, new, ours) = (self.rule, &theirs.state, &self.entries[key].state);
        let comparable = |state: &State| State {
            version: state.version.clone(),
            row: rule.unmerged(&state.row).map(<[_]>::to_vec),
        };
        let is_newer = repairs(&comparable(known), &comparable(&self.known(key)), sides);
        let has_seen = *ours == State::default()
            || new.version.region == ours.version.region && new.version != ours.version;
        let may_lose = is_newer && new.row != ours.row && !has_seen && !self.is_joining;
        let asks = self.asks(new, ours);
        if may_lose || asks {
            self.conflicts.push(Conflict {
                key,
                kind: Kind::Repaired,
                change: Change { old: None, new: new.clone() },
                loser: if is_newer { ours.clone() } else { new.clone() },
                at: new.version.at.max(ours.version.at),
                status: if asks { Status::Open } else { Status::Decided },
            });
        }
        if is_newer {
            self.pass(new.version.at);
            if known.version != new.version {
                self.frozen[key].clone_from(&new.version);
            }
        }
        self.receive(key, is_newer.then_some(new), &theirs.parts, Arrival::Repair);
    }

    /// Imitates `Chunk::asks`. The model's horizon is 0 during a copy, so each change is recent.
    fn asks(&self, theirs: &State, ours: &State) -> bool {
        self.is_judge()
            && !self.is_joining
            && theirs.row != ours.row
            && theirs.version.region != ours.version.region
            && theirs.version.at.min(ours.version.at) >= 1
    }

    fn is_judge(&self) -> bool {
        self.rule.has_judge() && self.name == NAMES[0]
    }

    /// Places all parked rows again, in the order of their keys.
    pub(crate) fn settle(&mut self) {
        for key in 0..KEYS {
            if self.entries[key].is_parked {
                self.store(key, self.entries[key].state.clone());
            }
        }
    }

    /// Decides the waiting conflicts that are older than the horizon, as `upkeep::judge` does.
    pub(crate) fn judge(&mut self, horizon: i64) {
        let mut losers = BTreeMap::<usize, BTreeSet<State>>::new();
        for at in 0..self.conflicts.len() {
            let due = &self.conflicts[at];
            if due.status != Status::Waiting || due.at >= horizon {
                continue;
            }
            let is_recent = |c: &&Conflict| c.key == due.key && c.kind == Kind::Streamed;
            let recent = self.conflicts.iter().filter(is_recent).map(|c| &c.change);
            let is_real = is_concurrent(&due.loser, recent);
            if is_real {
                losers.entry(due.key).or_default().insert(due.loser.clone());
                self.verdicts += 1;
            }
            let is_open = is_real && self.rule == Rule::Ask;
            self.conflicts[at].status = if is_open { Status::Open } else { Status::Decided };
        }
        for (key, losers) in losers {
            let (current, losers) = (&self.entries[key].state, Vec::from_iter(losers));
            let row = match self.rule {
                Rule::Order => {
                    first_in_order(&NAMES.map(String::from), current, &losers).row.clone()
                }
                // The user's function keeps the greatest row.
                Rule::Function => losers.iter().chain([current]).flat_map(|s| s.row.clone()).max(),
                _ => continue,
            };
            self.write_verdict(key, row);
        }
    }

    /// Decides the oldest open conflict as an operator.
    pub(crate) fn resolve(&mut self, keeps_loser: bool) {
        let Some(open) = self.conflicts.iter_mut().find(|c| c.status == Status::Open) else {
            return;
        };
        open.status = Status::Decided;
        if keeps_loser {
            let (key, row) = (open.key, open.loser.row.clone());
            self.write_verdict(key, row);
        }
    }

    fn write_verdict(&mut self, key: usize, row: Option<Row>) {
        if row != self.entries[key].state.row {
            self.record_loser(key, Kind::Judged);
            let version = self.next_version([key]);
            let changes = vec![self.change(key, row, &version)];
            self.wal.push(Transaction { at: version.at, changes });
        }
    }

    /// The row after a statement, unless the statement fails or changes no row.
    fn edited(&self, edit: Edit) -> Option<Option<Row>> {
        let key = Some(edit.key()).filter(|key| self.may_write(*key))?;
        let old = self.entries[key].visible();
        let new = match (edit, self.rule) {
            (Edit::Delete(_), _) => return old.map(|_| None),
            (Edit::Transfer(_, to), Rule::Owner) => {
                let is_removed = self.removal.is_some_and(|(removed, _)| removed == NAMES[to]);
                row(old.filter(|_| !is_removed)?[0].as_ref()?, NAMES[to])
            }
            (Edit::Transfer(..), _) => return None,
            (Edit::Put(_, plain, _), Rule::Owner) => row(plain, special(old).unwrap_or(self.name)),
            (Edit::Put(_, plain, operand), Rule::Merge(how)) => {
                row(plain, parts::written(how, special(old), operand))
            }
            (Edit::Put(_, plain, value), _) => row(plain, value),
        };
        let new = self.stored(new);
        self.collisions(key, &new).is_empty().then_some(Some(new))
    }

    /// Changes a row locally, and runs the triggers.
    fn change(
        &mut self,
        key: usize,
        row: Option<Row>,
        version: &Version,
    ) -> (usize, Change, Vec<Part>) {
        let entry = &mut self.entries[key];
        let old = entry.visible().cloned();
        let (was, is) = (special(old.as_ref()), special(row.as_ref()));
        let write = |how| parts::write(&mut entry.parts, how, version, was, is);
        let parts = self.rule.merge().map(write).unwrap_or_default();
        entry.parts.sort_by(|one, other| one.writer.cmp(&other.writer));
        let new = State { version: version.clone(), row };
        (entry.state, entry.is_parked) = (new.clone(), false);
        (key, Change { old, new }, parts)
    }

    /// The version of a local transaction, which waits until the clock is past all of its rows.
    fn next_version(&mut self, keys: impl IntoIterator<Item = usize>) -> Version {
        for key in keys {
            self.pass(self.entries[key].state.version.at);
        }
        Version { at: self.clock, region: self.name.to_owned() }
    }

    fn pass(&mut self, at: i64) {
        self.clock = self.clock.max(at + 1);
    }

    /// Imitates `Locked::store`.
    fn store(&mut self, key: usize, state: State) {
        let old = &self.entries[key].state.version;
        assert!(state.version >= *old, "{}: the version of key {key} goes down", self.name);
        let others = state.row.as_ref().map(|row| self.collisions(key, row)).unwrap_or_default();
        let placement = unique::place(others.iter().map(|other| *other < key));
        match placement {
            Placement::Visible => others.iter().for_each(|at| self.park(*at)),
            Placement::Parked(at) => assert!(others[at] < key, "a row waits for a greater key"),
        }
        let entry = &mut self.entries[key];
        (entry.state, entry.is_parked) = (state, false);
        if placement != Placement::Visible {
            self.park(key);
        }
    }

    fn park(&mut self, key: usize) {
        self.entries[key].is_parked = true;
        self.record_loser(key, Kind::Parked);
    }

    /// Records the present state of a key as a loser.
    fn record_loser(&mut self, key: usize, kind: Kind) {
        let loser = self.entries[key].state.clone();
        let (at, change) = (loser.version.at, Change { old: None, new: loser.clone() });
        self.conflicts.push(Conflict { key, kind, change, loser, at, status: Status::Decided });
    }

    /// The other keys whose visible rows share a unique value with a row. PostgreSQL returns them in
    /// any order, so the greatest key comes first here.
    pub(crate) fn collisions(&self, key: usize, row: &Row) -> Vec<usize> {
        let collides = |at: usize| self.entries[at].visible().map(|it| self.rule.collides(it, row));
        (0..KEYS).rev().filter(|at| *at != key && collides(*at) == Some(true)).collect()
    }

    /// Imitates `apply::parts::store`. Without a state, the key keeps its present one.
    fn receive(&mut self, key: usize, state: Option<&State>, new: &[Part], arrival: Arrival) {
        let deletes = |state: &&State| state.row.is_none() && **state != self.entries[key].state;
        let end = state.filter(deletes).map(|tombstone| Part {
            writer: merge::END.to_owned(),
            value: BTreeMap::new(),
            version: tombstone.version.clone(),
        });
        if let Some(state) = state {
            let row = state.row.clone().map(|row| self.stored(row));
            self.store(key, State { row, ..state.clone() });
        }
        let (Some(how), entry) = (self.rule.merge(), &mut self.entries[key]) else { return };
        for part in new.iter().cloned().chain(end) {
            merge::add(&mut entry.parts, part, arrival);
        }
        entry.parts.sort_by(|one, other| one.writer.cmp(&other.writer));
        if let Some((row, value)) = entry.state.row.as_mut().zip(parts::fold(&entry.parts, how)) {
            row[SPECIAL] = Some(value);
        }
    }
}
