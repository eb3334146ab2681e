//! Finds the record after which replay must stop to show a moment.
//!
//! A moment lies between two commits. Replay stops right after the first of them, so that nothing
//! of a later transaction is applied without need. Only a drop that other commits overtook leaves
//! no such place: the search then reports it as [`Dropping`].

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use quorate_core::Lsn;

use crate::limits::DROP_SPAN_BYTES;
use crate::{Event, Outcome, Patch, Record, Row, Time, Transaction};

#[cfg(test)]
mod tests;

/// The moment that a restore is to show.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Goal {
    /// All commits.
    End,
    /// The commits before the first one at or after this time.
    Time(Time),
    /// The commits before this transaction or subtransaction ends.
    Transaction(u32),
    /// The commits whose records begin before this position.
    Position(Lsn),
    /// Everything up to the newest restore point of this name.
    Point(String),
}

/// A place where replay can stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stop {
    /// Where the last record to replay begins.
    pub record: Lsn,
    /// Where that record ends.
    pub end: Lsn,
    /// The last commit up to there; `None` if the search saw none.
    pub last_commit: Option<Time>,
}

/// A moment in the WAL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// Where replay must stop; `None`: the moment is before the search's floor.
    pub stop: Option<Stop>,
    /// Where the moment is: the first record that is too late, or the end of a restore point.
    pub at: Lsn,
    /// The time of that record, if it has one.
    pub time: Option<Time>,
    /// A drop that has done its damage before `stop`, and has not committed at the moment.
    pub dropping: Option<Dropping>,
}

/// A running `DROP DATABASE` or `DROP TABLESPACE`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Dropping {
    /// The statement.
    pub statement: &'static str,
    /// Its transaction.
    pub xid: u32,
    /// Its first record that no rollback undoes.
    pub began: Lsn,
    /// The last stop before that record; `None` if it is before the search's floor.
    pub before: Option<Stop>,
}

/// A tablespace that the WAL creates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewTablespace {
    /// Its OID.
    pub oid: u32,
    /// The directory that `CREATE TABLESPACE` named.
    pub location: String,
    /// Where that record begins.
    pub at: Lsn,
    /// Changes of the WAL that keep replay out of `location`.
    pub relocation: Vec<Patch>,
}

/// The result of a search.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Searched {
    /// The goal, if the records reached it.
    pub found: Option<Found>,
    /// The last moment of the records.
    pub last: Found,
    /// The first commit.
    pub first_commit: Option<Time>,
    /// The tablespaces that the records create.
    pub created: Vec<NewTablespace>,
    /// The tablespaces that they drop, each with the record's position.
    pub dropped: Vec<(u32, Lsn)>,
}

/// A search through consecutive records.
#[derive(Debug)]
pub struct Search {
    goal: Goal,
    floor: Lsn,
    /// The stop for a moment right after the last record.
    stop: Option<Stop>,
    last_commit: Option<Time>,
    /// Recent updates in place, each with the stop before it. A deletion of the same row shows
    /// that it was the beginning of a `DROP DATABASE`.
    overwritten: BTreeMap<Row, (Lsn, Option<Stop>)>,
    dropping: BTreeMap<u32, Dropping>,
    result: Searched,
}

impl Search {
    /// Replay cannot stop before `floor`, such as the end of a backup.
    pub fn new(goal: Goal, floor: Lsn) -> Self {
        let last = Found { stop: None, at: Lsn(0), time: None, dropping: None };
        let (created, dropped) = (Vec::new(), Vec::new());
        Self {
            goal,
            floor,
            stop: None,
            last_commit: None,
            overwritten: BTreeMap::new(),
            dropping: BTreeMap::new(),
            result: Searched { found: None, last, first_commit: None, created, dropped },
        }
    }

    /// Takes the next record. Breaks when no later record can change the result.
    pub fn see(&mut self, record: Record) -> ControlFlow<()> {
        let end = record.end;
        if self.stop.is_none() && record.at >= self.floor {
            // The record that ends at the floor began before the first one that was read.
            self.stop = Some(self.stop_after(record.previous, record.at));
        }
        if self.result.found.is_none() && self.is_too_late(&record) {
            let time = record.event.as_ref().and_then(time_of);
            self.result.found = Some(self.moment(record.at, time));
        }
        self.apply(record);
        let Some(found) = &self.result.found else { return ControlFlow::Continue(()) };
        let stop = found.stop.map_or(Lsn(0), |stop| stop.end);
        let is_unclear = |(at, _): &(Lsn, _)| *at < stop && end.bytes_since(*at) <= DROP_SPAN_BYTES;
        match matches!(self.goal, Goal::Point(_)) || self.overwritten.values().any(is_unclear) {
            true => ControlFlow::Continue(()),
            false => ControlFlow::Break(()),
        }
    }

    /// Ends the search. `end` is the end of the WAL that was read.
    pub fn finish(self, end: Lsn) -> Searched {
        let last = self.moment(end, self.last_commit);
        let is_reached = matches!(self.goal, Goal::Position(at) if at <= end);
        let found = self.result.found.or_else(|| is_reached.then(|| last.clone()));
        Searched { found, last, ..self.result }
    }

    fn is_too_late(&self, record: &Record) -> bool {
        match (&self.goal, &record.event) {
            (Goal::Position(at), _) => record.at >= *at,
            (Goal::Time(at), event) => event.as_ref().and_then(time_of) >= Some(*at),
            (Goal::Transaction(xid), Some(Event::Transaction(ended))) => {
                ended.outcome != Outcome::Prepared && ended.xids.contains(xid)
            }
            (Goal::Transaction(_) | Goal::End | Goal::Point(_), _) => false,
        }
    }

    fn stop_after(&self, record: Lsn, end: Lsn) -> Stop {
        Stop { record, end, last_commit: self.last_commit }
    }

    /// The moment right after the last record.
    fn moment(&self, at: Lsn, time: Option<Time>) -> Found {
        let has_begun = |drop: &&Dropping| self.stop.is_some_and(|stop| drop.began < stop.end);
        let dropping = self.dropping.values().filter(has_begun).min_by_key(|drop| drop.began);
        Found { stop: self.stop, at, time, dropping: dropping.copied() }
    }

    fn apply(&mut self, record: Record) {
        let Record { at, end, xid, event, .. } = record;
        let (mut is_needed, mut point) = (self.stop.is_none(), None);
        let dropping = |statement| Dropping { statement, xid, began: at, before: self.stop };
        match event {
            None => {}
            Some(Event::Transaction(ended)) => is_needed |= self.end_transaction(&ended),
            Some(Event::Point { name, time }) => {
                point = matches!(&self.goal, Goal::Point(goal) if *goal == name).then_some(time);
            }
            Some(Event::Restart) => {
                self.dropping.clear();
                self.overwritten.clear();
            }
            Some(Event::Overwrite(row)) => drop(self.overwritten.insert(row, (at, self.stop))),
            Some(Event::Delete(row)) => {
                let is_near = |(began, _): &(Lsn, _)| at.bytes_since(*began) <= DROP_SPAN_BYTES;
                if let Some((began, before)) = self.overwritten.remove(&row).filter(is_near) {
                    self.begin_drop(Dropping { statement: "DROP DATABASE", xid, began, before });
                }
            }
            Some(Event::Rewrite(_)) => {}
            Some(Event::RemoveDatabase) => self.begin_drop(dropping("DROP DATABASE")),
            Some(Event::RemoveTablespace(oid)) => {
                self.begin_drop(dropping("DROP TABLESPACE"));
                self.result.dropped.push((oid, at));
            }
            Some(Event::CreateTablespace { oid, location, relocation }) => {
                self.result.created.push(NewTablespace { oid, location, at, relocation });
            }
        }
        if (is_needed || point.is_some()) && end >= self.floor {
            self.stop = Some(self.stop_after(at, end));
        }
        if point.is_some() {
            self.result.found = Some(self.moment(end, point));
        }
    }

    /// Returns whether a client may rely on this outcome, so that a restore must replay it.
    fn end_transaction(&mut self, ended: &Transaction) -> bool {
        if ended.outcome == Outcome::Committed {
            self.last_commit = Some(ended.time);
            self.result.first_commit.get_or_insert(ended.time);
        }
        self.dropping.retain(|xid, _| !ended.xids.contains(xid));
        ended.outcome != Outcome::Aborted
    }

    fn begin_drop(&mut self, drop: Dropping) {
        // `ALTER DATABASE … SET TABLESPACE` removes the old files after its commit, without an ID.
        if drop.xid == 0 {
            return;
        }
        self.dropping.entry(drop.xid).or_insert(drop);
        // The record that showed the drop may come after the moment.
        if let Some(found) = &mut self.result.found
            && found.stop.is_some_and(|stop| drop.began < stop.end)
            && found.dropping.is_none_or(|known| drop.began < known.began)
        {
            found.dropping = Some(drop);
        }
    }
}

fn time_of(event: &Event) -> Option<Time> {
    match event {
        Event::Transaction(Transaction { time, .. }) | Event::Point { time, .. } => Some(*time),
        Event::Restart
        | Event::Overwrite(_)
        | Event::Delete(_)
        | Event::Rewrite(_)
        | Event::RemoveDatabase
        | Event::RemoveTablespace(_)
        | Event::CreateTablespace { .. } => None,
    }
}
