//! Takes over the states of a peer's chunk that are newer than the local ones. They keep their
//! versions.

use std::collections::HashMap;
use std::sync::Arc;

use quorate_core::Because;
use quorate_core::region::RegionStage;
use quorate_logical::{Connection, Pipeline};

use crate::Error;
use crate::apply::conflicts::Record;
use crate::apply::fast::{Piece, Statements};
use crate::apply::keys::Locked;
use crate::apply::{TURN, begin_now, parts, wait_for_clock};
use crate::error::from_json;
use crate::home::ANCIENT;
use crate::limits::{KEYS_AT_ONCE, LOCK_WAIT};
use crate::rules::conflict::{Change, Sides, repairs};
use crate::rules::merge::{Arrival, Part};
use crate::rules::{Row, State, Version};
use crate::schema::{Key, Layout, Table};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Copy,
    Check,
}

/// A range of keys of one table.
pub(super) struct Chunk {
    pub(super) table: Arc<Table>,
    /// This region's name.
    pub(super) home: String,
    pub(super) peer: String,
    /// The further regions that are not removed.
    pub(super) others: Vec<String>,
    pub(super) horizon: i64,
    pub(super) purpose: Purpose,
    pub(super) stage: RegionStage,
}

/// A row of `quorate.states`.
pub(super) struct Entry {
    pub(super) key: Key,
    pub(super) state: State,
    parts: Vec<Part>,
}

impl Entry {
    pub(super) fn read(table: &Table, row: Row, layout: &Layout) -> Result<Self, Error> {
        let unreadable = || Error::Unreadable(format!("a row of {}", table.name));
        let [key, at, region, literal, parked, parts] = row.try_into().map_err(|_| unreadable())?;
        let row = match (literal, parked) {
            (Some(literal), _) => Some(table.read_record(layout, &literal).ok_or_else(unreadable)?),
            (None, Some(parked)) => Some(table.named_row(from_json(Some(&parked))?)?),
            (None, None) => None,
        };
        let version = Version { at: from_json(at.as_deref())?, region: region.unwrap_or_default() };
        let parts: Option<Vec<Part>> = from_json(parts.as_deref())?;
        Ok(Self {
            key: from_json(key.as_deref())?,
            state: State { version, row },
            parts: parts.unwrap_or_default(),
        })
    }
}

impl Chunk {
    /// Repairs the local states by the peer's, whose rows have these columns. Returns the number of
    /// changed rows.
    pub(super) async fn repair(
        &self,
        db: &mut Connection,
        columns: Option<&str>,
        theirs: Vec<Row>,
        ours: Vec<Row>,
    ) -> Result<u64, Error> {
        let table = &self.table;
        let own = table.own_layout();
        let ours =
            ours.into_iter().map(|row| Entry::read(table, row, &own).map(|e| (e.key.clone(), e)));
        let ours = ours.collect::<Result<HashMap<_, _>, _>>()?;
        let layout = table.layout(&from_json::<Vec<String>>(columns)?)?;
        let (mut absent, mut differing) = (Vec::new(), Vec::new());
        for row in theirs {
            let entry = Entry::read(table, row, &layout)?;
            let is_old = entry.state.version.at < self.horizon;
            match ours.get(&entry.key) {
                _ if self.purpose == Purpose::Check && !is_old => {}
                None if is_old && entry.state.row.is_none() => {}
                None if is_old && self.purpose == Purpose::Copy && entry.parts.is_empty() => {
                    absent.push(entry)
                }
                Some(ours) if !self.needs(&entry, ours) => {}
                _ => differing.push(entry),
            }
        }
        let mut changed = 0;
        if self.insert_all(db, &absent).await? {
            changed += absent.len() as u64;
        } else {
            differing.append(&mut absent);
        }
        let versions = differing
            .iter()
            .flat_map(|e| e.parts.iter().map(|p| &p.version).chain([&e.state.version]));
        wait_for_clock(db, versions.map(|version| version.at).max().unwrap_or_default()).await?;
        for entries in differing.chunks(KEYS_AT_ONCE) {
            begin_now(db, LOCK_WAIT).await?;
            for entry in entries {
                changed += u64::from(self.offer(db, entry).await?);
            }
            db.batch("COMMIT").await?;
        }
        Ok(changed)
    }

    /// Whether a peer's entry may change the local one, or needs a record.
    fn needs(&self, theirs: &Entry, ours: &Entry) -> bool {
        let has_other_values = !theirs.parts.is_empty() && theirs.state.row != ours.state.row;
        self.is_newer(&theirs.state, &ours.state)
            || self.asks(&theirs.state, &ours.state)
            || theirs.parts != ours.parts
            || has_other_values
    }

    /// Whether an operator must look at two recent versions. A copy has no old rows, so the judge
    /// cannot know whether they were concurrent.
    fn asks(&self, theirs: &State, ours: &State) -> bool {
        self.table.rule.judge() == Some(&self.home)
            && self.stage != RegionStage::Joining
            && theirs.row != ours.row
            && theirs.version.region != ours.version.region
            && theirs.version.at.min(ours.version.at) >= self.horizon.max(1)
    }

    /// Whether the peer's state replaces the local one. Behind the horizon, only the values count:
    /// copies discard such versions.
    fn is_newer(&self, theirs: &State, ours: &State) -> bool {
        // Regions may order columns differently. Merged columns follow from the parts.
        let comparable = |state: &State| {
            let by_name = |row: &Row| {
                let named = self.table.columns.iter().map(|column| &column.name).zip(row);
                let mut named: Vec<_> =
                    named.filter(|(name, _)| !self.table.rule.merge.contains_key(*name)).collect();
                named.sort();
                named.into_iter().map(|(_, value)| value.clone()).collect()
            };
            State { version: state.version.clone(), row: state.row.as_ref().map(by_name) }
        };
        if theirs.row == ours.row {
            return theirs.version.at >= self.horizon && theirs.version > ours.version;
        }
        let sides = Sides {
            home: &self.home,
            peer: &self.peer,
            others: &self.others,
            horizon: self.horizon,
        };
        repairs(&comparable(theirs), &comparable(ours), sides)
    }

    /// Inserts rows from behind the horizon with few statements, and without versions. Returns `false`
    /// and changes nothing if a key has a state meanwhile, or a row does not fit.
    async fn insert_all(&self, db: &mut Connection, entries: &[Entry]) -> Result<bool, Error> {
        if entries.is_empty() {
            return Ok(true);
        }
        let mut piece = Piece::default();
        for entry in entries {
            piece.push(&self.table, Change { old: None, new: entry.state.clone() });
        }
        let mut pipeline = Pipeline::default();
        piece.encode("0", db, &mut Statements::default(), &mut pipeline).await?;
        db.batch(&format!(
            "BEGIN; SELECT pg_advisory_xact_lock_shared({TURN}), pg_replication_origin_xact_setup('0/0', '{ANCIENT}')"
        )).await?;
        let is_done = match db.run(pipeline).await.map_err(Error::from) {
            Err(Error::Sql { .. }) => false,
            other => other.map(|_| true)?,
        };
        db.batch(if is_done { "COMMIT" } else { "ROLLBACK" }).await?;
        Ok(is_done)
    }

    /// Takes over one key's state if it is newer. Returns whether the row has changed.
    async fn offer(&self, db: &mut Connection, entry: &Entry) -> Result<bool, Error> {
        let Entry { key, state, parts } = entry;
        let locked = Locked::new(db, &self.table, key.clone()).await?;
        let is_newer = self.is_newer(state, &locked.state);
        let is_changed = is_newer && state.row != locked.state.row;
        let is_lost = match is_newer {
            true => is_changed && self.may_lose(state, &locked.state),
            false => self.asks(state, &locked.state),
        };
        if is_lost {
            let because =
                Because::new("repair", "a comparison of regions found two versions of the row");
            let mut record = Record::new("repaired", is_newer, because, &locked.state, state);
            if self.asks(state, &locked.state) {
                record.state = "open";
            }
            record.insert(db, &self.table, key).await?;
        }
        let is_due = |part: &&Part| self.purpose == Purpose::Copy || part.version.at < self.horizon;
        let parts = parts.iter().filter(is_due).cloned().collect();
        // The writer's row may have lost its version.
        let version = (&state.version).max(&locked.state.version).clone();
        let state =
            if is_newer { State { version, ..state.clone() } } else { locked.state.clone() };
        parts::store(db, locked, state, parts, Arrival::Repair).await?;
        Ok(is_changed)
    }

    /// Whether the peer may have written its state without having seen the local one.
    fn may_lose(&self, theirs: &State, ours: &State) -> bool {
        let has_seen = *ours == State::default()
            || theirs.version.region == ours.version.region && theirs.version != ours.version;
        self.purpose == Purpose::Check || self.stage != RegionStage::Joining && !has_seen
    }
}
