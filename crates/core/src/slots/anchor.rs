//! The anchor: one logical slot at the slowest consumer's position, from which a new writer copies
//! all consumers' slots (decision 13).
//!
//! The writer commits a [`Record`] with the anchor's files and the consumers' positions. So the
//! record travels in the WAL, and a winner needs no other node.
//!
//! Invariant: while the record names the writer's timeline, the anchor or its guard keeps vacuum
//! from every catalog row that the recorded slots need.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Origin, Slot};
use crate::{Lsn, TimelineId};

/// The anchor's name, with which the names of Quorate's other two slots begin.
pub const ANCHOR: &str = "quorate_anchor";
/// Keeps the anchor's former position, until the record and the standbys have the new one.
pub const GUARD: &str = "quorate_anchor_guard";
/// Moves from the anchor to each consumer's position on a new writer.
pub const CURSOR: &str = "quorate_anchor_cursor";

/// The first minor versions that keep `catalog_xmin` right when they advance a slot.
const MINORS_MIN: [(u32, u32); 3] = [(15, 13), (16, 9), (17, 5)];

/// Whether this is one of Quorate's slots, which have no consumer.
pub fn is_own(slot: &str) -> bool {
    [ANCHOR, GUARD, CURSOR].contains(&slot)
}

/// Checks PostgreSQL's `server_version_num`.
///
/// # Errors
/// Why slots cannot continue on this version.
pub fn check_version(version: u32) -> Result<(), String> {
    let (major, minor) = (version / 10_000, version % 10_000);
    match MINORS_MIN.iter().find(|(of, least)| *of == major && minor < *least) {
        Some((_, least)) => Err(format!(
            "PostgreSQL {major}.{minor} cannot advance a slot safely (install {major}.{least} or newer)"
        )),
        None => Ok(()),
    }
}

/// The oldest things that a logical slot can decode, and keeps for that.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Horizon {
    /// `restart_lsn`.
    pub restart: Lsn,
    /// `confirmed_flush_lsn`.
    pub confirmed: Lsn,
    /// `catalog_xmin`.
    pub xmin: u32,
}

impl Horizon {
    /// Whether a slot here keeps all the WAL and rows that the other needs. Transaction IDs wrap around.
    pub fn protects(self, other: Self) -> bool {
        self.restart <= other.restart && other.xmin.wrapping_sub(self.xmin).cast_signed() >= 0
    }
}

/// The anchor as PostgreSQL stores it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Files {
    /// The positions in `state`.
    pub at: Horizon,
    /// `pg_replslot/quorate_anchor/state`.
    pub state: Vec<u8>,
    /// `pg_logical/snapshots/<restart_lsn>.snap`. Without it, PostgreSQL silently skips transactions.
    /// A slot that has never moved has none, and needs none.
    pub snapshot: Option<Vec<u8>>,
}

/// A consumer's slot in the record.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SavedSlot {
    /// Its plugin and database.
    pub origin: Origin,
    /// The position at which its copy must begin.
    pub from: Lsn,
    /// The consumer has all changes up to here.
    pub confirmed: Lsn,
}

impl SavedSlot {
    /// `None` unless the slot can be copied.
    ///
    /// PostgreSQL sends a transaction again at its commit, if it was prepared before `two_phase` was
    /// turned on. So the copy of such a slot begins before each open PREPARE that the consumer has.
    pub fn of(slot: &Slot, two_phase_at: Lsn) -> Option<Self> {
        let origin = Origin::of(slot).filter(Origin::can_be_copied)?;
        let confirmed = slot.confirmed?;
        let from = if origin.two_phase { slot.restart?.max(two_phase_at) } else { confirmed };
        Some(Self { origin, from, confirmed: confirmed.max(from) })
    }
}

/// All that a new writer needs besides the WAL.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Record {
    /// The database's system identifier.
    pub system_id: u64,
    /// The last timeline whose writer has kept the invariant.
    pub timeline: TimelineId,
    /// The anchor.
    pub files: Files,
    /// The consumers' slots, by name.
    pub slots: BTreeMap<String, SavedSlot>,
}

impl Record {
    /// No usable anchor lies beyond this position.
    pub fn floor(&self) -> Lsn {
        self.slots.values().map(|slot| slot.from).min().unwrap_or(self.files.at.confirmed)
    }
}

/// Facts about the writer's anchor.
#[derive(Debug, Clone)]
pub struct SaveView<'a> {
    /// The writer's timeline.
    pub timeline: TimelineId,
    /// The record in its data.
    pub stored: Option<&'a Record>,
    /// The slots that should continue.
    pub wanted: &'a BTreeMap<String, SavedSlot>,
    /// All slots of the server.
    pub slots: &'a [Slot],
    /// The files of a valid anchor.
    pub files: Option<&'a Files>,
    /// Whether the last step has made the anchor.
    pub is_new: bool,
    /// Whether mere progress of consumers is worth a commit now.
    pub is_due: bool,
    /// Whether the standbys no longer need the guard.
    pub is_followed: bool,
}

/// An action of the writer. The invariant holds after each one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SaveStep {
    /// Delete the record.
    Erase,
    /// Drop one of Quorate's slots.
    Drop(&'static str),
    /// Replace the anchor with a copy of this slot, behind a guard if there is a record.
    CopyFrom(String),
    /// Commit a record.
    Write(Files, BTreeMap<String, SavedSlot>),
    /// Make the guard, and advance the anchor.
    Advance(Lsn),
}

/// The writer's next step. `None`: there is nothing to do.
pub fn next_step(view: &SaveView<'_>) -> Option<SaveStep> {
    let slot = |name: &str| view.slots.iter().find(|slot| slot.name == name);
    let consumers = || view.wanted.keys().filter_map(|name| slot(name));
    let is_void = |it: &Record| {
        it.timeline != view.timeline || view.files.is_none() || view.wanted.is_empty()
    };
    if view.stored.is_some_and(is_void) {
        return Some(SaveStep::Erase);
    }
    let Some(slowest) = consumers().min_by_key(|slot| slot.confirmed) else {
        return [GUARD, ANCHOR].into_iter().find(|name| slot(name).is_some()).map(SaveStep::Drop);
    };
    let anew = Some(SaveStep::CopyFrom(slowest.name.clone()));
    let (files, own) = match (view.files, view.stored) {
        (Some(own), _) if view.is_new => (own, own.at),
        // Standbys may lack the WAL for an older anchor than the recorded one.
        (Some(own), Some(stored)) if own.at.protects(stored.files.at) => (&stored.files, own.at),
        (Some(own), Some(_)) => (own, own.at),
        (None, _) | (_, None) => return anew,
    };
    let reached = slot(ANCHOR)?.confirmed?;
    let begins = reached.max(files.at.confirmed);
    if slowest.confirmed < Some(begins) {
        return anew;
    }
    // A two-phase slot waits here for the transactions that were prepared before the first anchor.
    let mut covered = view.wanted.clone();
    covered.retain(|_, slot| slot.from >= begins);
    let is_current = |it: &&Record| it.files == *files && !is_outdated(it, &covered, view.is_due);
    let Some(stored) = view.stored.filter(is_current) else {
        return Some(SaveStep::Write(files.clone(), covered));
    };
    if slot(GUARD).is_some() {
        return view.is_followed.then_some(SaveStep::Drop(GUARD));
    }
    // Only up to recorded positions, so that the anchor is usable after a crash at any moment.
    let to = view.wanted.values().map(|slot| slot.from).fold(stored.floor(), Lsn::min);
    // Advancing reads WAL, so it waits until it can free some.
    let frees = consumers().all(|slot| slot.restart > Some(own.restart));
    (to > reached && frees).then_some(SaveStep::Advance(to))
}

/// A position may lag in the record, because its consumer then only gets changes twice.
fn is_outdated(stored: &Record, slots: &BTreeMap<String, SavedSlot>, is_due: bool) -> bool {
    let differs = |(old, new): (&SavedSlot, &SavedSlot)| {
        old.origin != new.origin || old.confirmed > new.confirmed || is_due && old != new
    };
    !stored.slots.keys().eq(slots.keys()) || stored.slots.values().zip(slots.values()).any(differs)
}

#[cfg(test)]
mod tests;
