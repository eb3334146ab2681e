//! Reads of registers at the gateway's levels of consistency.
//!
//! A register's value only grows (`UPDATE … SET v = 7 WHERE k = 1 AND v < 7`). A late write has no
//! effect, and the greater of two values is the newer one. So every read shows its own age. The
//! least value that a read must show is its floor. The level determines it:
//!
//! | level | the floor contains |
//! |---|---|
//! | `strong` | everything that any session wrote or read before |
//! | `read_your_writes` | the session's own writes |
//! | `monotonic` | also the session's own reads |
//! | `causal` | also the writes and reads behind a token that the session used |
//! | `bounded` | all writes that ended longer ago than the bound |
//! | `eventual` | nothing |
//!
//! If each of two reads of several keys misses a write that the other shows, this is a long fork:
//! two servers made the same commits visible in different orders. Between servers only `strong`
//! forbids it; on one server every level does.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::operation::{History, Moment, Outcome, Process, Server};
use crate::report::{Anomaly, Report};

/// One operation. Registers hold 0 at first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Raises a key's value to this one. Each value of a key is written only once.
    Write {
        /// Key.
        key: i64,
        /// Value.
        value: i64,
    },
    /// Reads some keys at once.
    Read {
        /// Values by key.
        values: BTreeMap<i64, i64>,
        /// The server that answered.
        by: Server,
    },
    /// Requests the session's token, which gets this number.
    Give(u64),
    /// Uses the token with this number.
    Take(u64),
}

/// A level of consistency, by the gateway's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Level {
    /// Reads show every acknowledged write.
    Strong,
    /// Reads show the session's own writes.
    ReadYourWrites,
    /// Reads also never go back in time.
    Monotonic,
    /// Reads also show everything behind a token.
    Causal,
    /// Reads show every write that is older than a bound.
    Bounded,
    /// Reads show any committed state.
    Eventual,
}

/// The promise that is checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Promise {
    /// The level of all sessions.
    pub level: Level,
    /// The bound of [`Level::Bounded`], in milliseconds.
    #[serde(default)]
    pub staleness_ms: u64,
}

impl Level {
    /// All levels, the strictest first.
    pub const ALL: [Level; 6] = [
        Level::Strong,
        Level::ReadYourWrites,
        Level::Monotonic,
        Level::Causal,
        Level::Bounded,
        Level::Eventual,
    ];

    /// The level's name in settings.
    pub fn name(self) -> &'static str {
        match self {
            Level::Strong => "strong",
            Level::ReadYourWrites => "read_your_writes",
            Level::Monotonic => "monotonic",
            Level::Causal => "causal",
            Level::Bounded => "bounded",
            Level::Eventual => "eventual",
        }
    }

    /// Whether a read may not be older than the session's own writes.
    fn keeps_writes(self) -> bool {
        matches!(self, Level::ReadYourWrites | Level::Monotonic | Level::Causal)
    }

    /// Whether a read may not be older than the session's own reads.
    fn keeps_reads(self) -> bool {
        matches!(self, Level::Monotonic | Level::Causal)
    }
}

/// Checks a history.
pub fn check(history: &History<Action>, promise: Promise) -> Report {
    let mut report = Report::of(history.tally());
    origins(history, &mut report);
    Sweep::new(history, promise).run(&mut report);
    forks(history, promise.level, &mut report);
    report
}

/// Checks that every value that was read was written, by a write that did not fail.
fn origins(history: &History<Action>, report: &mut Report) {
    let mut written: BTreeMap<(i64, i64), Outcome> = BTreeMap::new();
    for operation in &history.operations {
        if let Action::Write { key, value } = operation.action
            && written.insert((key, value), operation.outcome).is_some()
        {
            report.inconclusive(format!("clients wrote {value} to {key} twice"));
        }
    }
    for (index, operation) in history.done() {
        let Action::Read { values, by } = &operation.action else { continue };
        for (key, value) in values.iter().filter(|(_, value)| **value != 0) {
            let anomaly = match written.get(&(*key, *value)) {
                None => Anomaly::FromNowhere,
                Some(Outcome::Failed) => Anomaly::FailedYetPresent,
                Some(Outcome::Ok | Outcome::Unknown) => continue,
            };
            report.broken(anomaly, vec![index], format!("{by} answered {value} for {key}"));
        }
    }
}

/// The least values that a read must show, from writes and from reads.
#[derive(Debug, Clone, Default)]
struct Floor {
    writes: BTreeMap<i64, i64>,
    reads: BTreeMap<i64, i64>,
}

impl Floor {
    fn join(&mut self, other: &Floor) {
        other.writes.iter().for_each(|(k, v)| raise(&mut self.writes, *k, *v));
        other.reads.iter().for_each(|(k, v)| raise(&mut self.reads, *k, *v));
    }
}

fn raise(values: &mut BTreeMap<i64, i64>, key: i64, value: i64) {
    let held = values.entry(key).or_default();
    *held = value.max(*held);
}

/// The kind of an event. Events at the same time are processed in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Invoked,
    Completed,
    /// The bound of staleness has passed since the operation ended.
    Old,
}

struct Sweep<'a> {
    history: &'a History<Action>,
    promise: Promise,
    /// Everything that any session wrote or read.
    all: Floor,
    /// The part of it that is older than the bound.
    old: Floor,
    sessions: BTreeMap<Process, Floor>,
    tokens: BTreeMap<u64, Floor>,
    /// Floors of unfinished reads: the one that the level requires, and the one of a completely
    /// fresh read.
    asked: BTreeMap<usize, (Floor, Floor)>,
}

impl<'a> Sweep<'a> {
    fn new(history: &'a History<Action>, promise: Promise) -> Self {
        Self {
            history,
            promise,
            all: Floor::default(),
            old: Floor::default(),
            sessions: BTreeMap::new(),
            tokens: BTreeMap::new(),
            asked: BTreeMap::new(),
        }
    }

    fn run(mut self, report: &mut Report) {
        let mut events: Vec<(Moment, Event, usize)> = Vec::new();
        for (index, operation) in self.history.done() {
            let old = operation.completed.0.saturating_add(self.promise.staleness_ms * 1000);
            events.push((operation.invoked, Event::Invoked, index));
            events.push((operation.completed, Event::Completed, index));
            events.push((Moment(old), Event::Old, index));
        }
        events.sort_unstable();
        for (_, event, index) in events {
            match event {
                Event::Invoked => self.invoked(index),
                Event::Completed => self.completed(index, report),
                Event::Old => learn(&mut self.old, &self.history.operations[index].action),
            }
        }
    }

    fn invoked(&mut self, index: usize) {
        let operation = &self.history.operations[index];
        let own = self.sessions.entry(operation.process).or_default();
        match &operation.action {
            Action::Give(token) => drop(self.tokens.insert(*token, own.clone())),
            Action::Read { .. } => {
                let level = self.promise.level;
                let mut floor = Floor::default();
                if level.keeps_writes() {
                    floor.writes = own.writes.clone();
                }
                if level.keeps_reads() {
                    floor.reads = own.reads.clone();
                }
                match level {
                    Level::Strong => floor = self.all.clone(),
                    Level::Bounded => floor.writes = self.old.writes.clone(),
                    _ => {}
                }
                self.asked.insert(index, (floor, self.all.clone()));
            }
            Action::Write { .. } | Action::Take(_) => {}
        }
    }

    fn completed(&mut self, index: usize, report: &mut Report) {
        let operation = &self.history.operations[index];
        if let Some((floor, fresh)) = self.asked.remove(&index)
            && self.keeps(index, &floor, false, report)
        {
            self.keeps(index, &fresh, true, report);
        }
        learn(&mut self.all, &operation.action);
        let own = self.sessions.entry(operation.process).or_default();
        learn(own, &operation.action);
        if let Action::Take(token) = operation.action {
            match self.tokens.get(&token) {
                Some(floor) => own.join(floor),
                None => report.inconclusive(format!("a client used unissued token {token}")),
            }
        }
    }

    /// Returns whether a read reaches a floor, and reports it if not.
    fn keeps(&self, index: usize, floor: &Floor, permits: bool, report: &mut Report) -> bool {
        let operation = &self.history.operations[index];
        let Action::Read { values, by } = &operation.action else { return true };
        let least =
            [(Anomaly::StaleRead, &floor.writes), (Anomaly::NonMonotonicRead, &floor.reads)];
        let mut keeps = true;
        for (anomaly, least) in least {
            let below = |(key, value): &(&i64, &i64)| least.get(key).is_some_and(|l| *value < l);
            let Some((key, value)) = values.iter().find(below) else { continue };
            let words = format!(
                "{by} answered {value} for {key} to {} at {}, after {}",
                operation.process, operation.completed, least[key]
            );
            report.add(permits, anomaly, vec![index], words);
            keeps = false;
        }
        keeps
    }
}

/// Adds an operation's answer to a floor.
fn learn(floor: &mut Floor, action: &Action) {
    match action {
        Action::Write { key, value } => raise(&mut floor.writes, *key, *value),
        Action::Read { values, .. } => {
            values.iter().for_each(|(key, value)| raise(&mut floor.reads, *key, *value));
        }
        Action::Give(_) | Action::Take(_) => {}
    }
}

/// A read: its values, its index in the history, and its server.
type Row<'a> = (Vec<i64>, usize, &'a Server);

/// Reports reads of the same keys that have no common order.
fn forks(history: &History<Action>, level: Level, report: &mut Report) {
    let mut groups: BTreeMap<Vec<i64>, Vec<Row<'_>>> = BTreeMap::new();
    for (index, operation) in history.done() {
        if let Action::Read { values, by } = &operation.action
            && values.len() > 1
        {
            let keys = values.keys().copied().collect();
            let row = (values.values().copied().collect(), index, by);
            groups.entry(keys).or_default().push(row);
        }
    }
    for (keys, rows) in groups {
        let servers: BTreeSet<_> = rows.iter().map(|(.., by)| *by).collect();
        for server in &servers {
            let here: Vec<_> = rows.iter().filter(|(.., by)| by == server).cloned().collect();
            for (a, b) in crossings(here) {
                let words = fork(&keys, &a, &b);
                report.broken(Anomaly::GNonadjacent, vec![a.1, b.1], words);
            }
        }
        for (a, b) in crossings(rows).into_iter().filter(|(a, b)| a.2 != b.2) {
            let words = fork(&keys, &a, &b);
            report.add(level != Level::Strong, Anomaly::LongFork, vec![a.1, b.1], words);
        }
    }
}

/// Sorts the reads by their values, and returns neighbours of which each misses a write that the
/// other shows. Without such neighbours all reads have a common order.
fn crossings(mut rows: Vec<Row<'_>>) -> Vec<(Row<'_>, Row<'_>)> {
    rows.sort();
    let crossed = |a: &[i64], b: &[i64]| a.iter().zip(b).any(|(a, b)| a > b);
    let pairs = rows.windows(2).filter(|pair| crossed(&pair[0].0, &pair[1].0));
    pairs.map(|pair| (pair[0].clone(), pair[1].clone())).collect()
}

fn fork(keys: &[i64], a: &Row<'_>, b: &Row<'_>) -> String {
    format!("clients read {keys:?} as {:?} from {}, and as {:?} from {}", a.0, a.2, b.0, b.2)
}
