//! Logical slots that standbys carry, so that consumers can continue after a change of writer.
//!
//! A standby creates a slot with the name, plugin and database of the writer's slot. This slot
//! decodes all transactions that commit after its beginning. The consumer must get earlier ones
//! from the writer. So the slot is *ready* once the consumer has confirmed everything up to its
//! beginning. From then on, the standby moves it to the consumer's position, never beyond.
//!
//! Invariant: the consumer has every change that a ready slot no longer sends.
//!
//! A slot that an earlier term left on a node looks the same, but is incomplete. So a node writes a
//! [`Note`] to disk for each slot that it creates, with the term. The note becomes invalid when the
//! node rewinds or copies its data, or was the writer itself.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Kept, Kind, Slot, SlotRecord, SlotSpec, SlotsSummary};
use crate::authority::{Authority, Reign};
use crate::because::Because;
use crate::document::{Document, Timing};
use crate::limits::{CARRY_MAJOR_MIN, CARRY_WHY_MAX};
use crate::{Lsn, NodeId, Term};

/// Properties of the writer's slot that a standby needs to create its own.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SlotOrigin")]
pub struct Origin {
    /// The output plugin.
    pub plugin: String,
    /// The database.
    pub database: String,
    /// Whether prepared transactions are sent when they are prepared.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub two_phase: bool,
}

impl Origin {
    /// The properties of a usable logical slot.
    pub fn of(slot: &Slot) -> Option<Self> {
        let usable = slot.kind == Kind::Logical && !slot.temporary && is_whole(slot);
        Some(Self {
            plugin: slot.plugin.clone()?,
            database: slot.database.clone()?,
            two_phase: slot.two_phase,
        })
        .filter(|_| usable)
    }
}

/// Whether a slot has all the WAL and rows that it needs.
fn is_whole(slot: &Slot) -> bool {
    slot.kept != Kept::Lost && slot.invalid.is_none()
}

/// A standby's record on disk of a slot that it creates. Before, it had no slot of this name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Note {
    /// The term in which the slot was created.
    pub term: Term,
    /// Its properties.
    pub origin: Origin,
    /// Whether the slot was ready.
    pub ready: bool,
}

impl Note {
    /// Whether the note is still valid: another node was the writer when the slot was created, and
    /// this node has not been the writer since, except in the term `now`.
    ///
    /// The reigns begin after the term `inherited`. A note from before a change of the lead stands,
    /// because a writer deletes its notes before it lets any consumer read.
    pub fn stands(
        &self,
        me: NodeId,
        (reigns, inherited): (&[Reign], Option<Term>),
        now: Option<Term>,
    ) -> bool {
        // If the reign is not recorded any more, its writer may have been this node.
        let others = Some(self.term) <= inherited
            || reigns.iter().any(|r| r.term == self.term && r.node != me);
        let since = reigns.iter().filter(|r| r.term > self.term && r.node == me);
        others && since.map(|r| Some(r.term)).all(|term| term == now)
    }
}

/// Progress of a carried slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "SlotCarryStage")]
pub enum Stage {
    /// There is no usable slot, for the reason in [`Carried::why`].
    Missing,
    /// The slot is being created. This waits for the transactions that are open on the writer.
    Making,
    /// The slot exists, but its consumer has not confirmed everything up to its beginning.
    Made,
    /// The consumer can continue here if this node becomes the writer.
    Ready,
}

/// A standby's report about a carried slot, in each heartbeat.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SlotCarried")]
pub struct Carried {
    /// Its progress.
    pub stage: Stage,
    /// The position where its changes begin.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<Lsn>,
    /// The reason if it is missing.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
}

impl Carried {
    fn missing(why: &str) -> Self {
        let end = why.char_indices().map(|(i, _)| i).nth(CARRY_WHY_MAX);
        let why = why[..end.unwrap_or(why.len())].to_owned();
        Self { stage: Stage::Missing, at: None, why }
    }

    /// The progress as text. `consumer` is the consumer's confirmed position.
    pub fn words(&self, consumer: Option<Lsn>) -> String {
        let at = |lsn: Option<Lsn>| lsn.map_or("an unknown position".to_owned(), |l| l.to_string());
        match self.stage {
            Stage::Ready => "ready".to_owned(),
            Stage::Made => format!(
                "not ready yet: the slot begins at {}, but its consumer is at {}",
                at(self.at),
                at(consumer)
            ),
            Stage::Making => "not ready yet: the standby is creating the slot".to_owned(),
            Stage::Missing => format!("not there: {}", self.why),
        }
    }
}

/// The reason why a node carries no slots. `None`: it does.
pub fn refusal(document: &Document, me: NodeId, major: u32) -> Option<&'static str> {
    let spec = document.node(me);
    if major < CARRY_MAJOR_MIN {
        Some("logical decoding on standbys needs PostgreSQL 16 or later")
    } else if document.timing == Timing::Async {
        Some("timing = \"async\" lets a failover lose WAL that a consumer has read")
    } else if !spec.counts(document.timing) {
        Some("this node cannot become the writer, or does not count toward the commit quorum")
    } else if spec.feedback == Some(false) {
        Some("`feedback` is false for this node, so the writer removes rows that a slot needs")
    } else {
        None
    }
}

/// Whether the writer must keep the rows that slots on this node need (`hot_standby_feedback`).
pub fn needs_feedback(
    document: &Document,
    records: &BTreeMap<String, SlotRecord>,
    me: NodeId,
    major: u32,
) -> bool {
    let carried = |(name, spec): (&String, &SlotSpec)| {
        spec.is_carried() && records.get(name).is_some_and(|r| r.gap.is_none())
    };
    refusal(document, me, major).is_none() && document.slots.iter().any(carried)
}

/// Facts about the slots that a node carries.
#[derive(Debug)]
pub struct CarryView<'a> {
    /// This node.
    pub me: NodeId,
    /// The authority record, with the present and former writers.
    pub authority: &'a Authority,
    /// Adopted slots in the cluster document.
    pub specs: &'a BTreeMap<String, SlotSpec>,
    /// Their records in the replicated state.
    pub records: &'a BTreeMap<String, SlotRecord>,
    /// The last report of this term's writer. In a cluster that follows, that of the leader's, which
    /// has left out the slots that it has not checked for gaps.
    pub word: Option<&'a SlotsSummary>,
    /// The slots of this server.
    pub slots: &'a [Slot],
    /// This node's notes.
    pub notes: &'a BTreeMap<String, Note>,
    /// The slot that is being created.
    pub making: Option<&'a str>,
    /// Slots that could not be created, with the errors. The caller removes an entry to try again.
    pub failed: &'a BTreeMap<String, String>,
    /// The reason why this node carries no slots, see [`refusal`].
    pub refusal: Option<&'a str>,
    /// Whether its disk has no space for the WAL of slots.
    pub full: bool,
    /// End of the replayed WAL.
    pub replayed: Lsn,
}

impl CarryView<'_> {
    /// Only a cluster that does not lead has no commit rule.
    fn follows_cluster(&self) -> bool {
        self.authority.rules.is_empty() && self.authority.writer.is_none()
    }

    fn stands(&self, note: &Note, now: Option<Term>) -> bool {
        let authority = self.authority;
        let inherited = match self.follows_cluster() {
            true => Some(authority.term),
            false => authority.inherited.map(|wal| wal.term),
        };
        note.stands(self.me, (&authority.reigns, inherited), now)
    }
}

/// An action on a carried slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CarryStep {
    /// Create it.
    Make { name: String, origin: Origin },
    /// Write to its note that it is ready.
    Ready { name: String },
    /// Write to its note that it is not ready.
    Unready { name: String },
    /// Move it to the consumer's position.
    Advance { name: String, database: String, to: Lsn },
    /// Drop it and its note. With `anew`, it is created again.
    Drop { name: String, anew: bool, because: Because },
    /// Drop its note.
    Forget { name: String },
}

/// The next actions on a node's carried slots, and the report about them.
pub fn plan(view: &CarryView<'_>) -> (Vec<CarryStep>, BTreeMap<String, Carried>) {
    let (mut steps, mut report) = (Vec::new(), BTreeMap::new());
    if view.authority.writer == Some(view.me) {
        return (of_writer(view), report);
    }
    // Without the writer's report nothing changes, because this node's state may be out of date.
    let Some(word) = view.word else { return (steps, report) };
    let names: BTreeSet<&String> = view.specs.keys().chain(view.notes.keys()).collect();
    for name in names {
        let (step, carried) = of_standby(view, word, name);
        if let Some(carried) = carried {
            report.insert(name.clone(), carried);
        }
        // Create only one slot at a time, because each waits for the writer.
        let makes = |s: &CarryStep| matches!(s, CarryStep::Make { .. });
        steps.extend(step.filter(|s| !makes(s) || !steps.iter().any(makes)));
    }
    (steps, report)
}

/// Actions on the new writer, where a carried slot becomes the consumer's slot or is dropped.
fn of_writer(view: &CarryView<'_>) -> Vec<CarryStep> {
    // This node is about to be a standby with the consumers' own slots.
    if view.authority.switchover.as_ref().is_some_and(|plan| plan.to_follower) {
        return Vec::new();
    }
    let reign = view.authority.reign();
    let step = |(name, note): (&String, &Note)| match view.records.get(name) {
        // `gap::look` has not checked this slot yet.
        Some(record) if record.gap.is_none() && record.term < view.authority.term => None,
        Some(_) => Some(CarryStep::Forget { name: name.clone() }),
        // The former writer's slot was dropped. Keep a slot that was created since.
        None => {
            let ours = view.slots.iter().find(|s| s.name == *name);
            let old = ours.is_some_and(|s| s.restart < reign.and_then(|r| r.fork));
            let stands = view.stands(note, Some(view.authority.term));
            Some(match old && stands {
                true => ends(name, "the former writer had no slot of this name any more"),
                false => CarryStep::Forget { name: name.clone() },
            })
        }
    };
    view.notes.iter().filter_map(step).collect()
}

fn ends(name: &str, why: &str) -> CarryStep {
    let text = format!("this node drops its synchronized slot {name}: {why}");
    let because = Because::new("slot-13", text);
    CarryStep::Drop { name: name.to_owned(), anew: false, because }
}

fn anew(name: &str, why: &str) -> CarryStep {
    let text = format!("this node drops slot {name} and recreates it: {why}");
    let because = Because::new("slot-14", text);
    CarryStep::Drop { name: name.to_owned(), anew: true, because }
}

fn of_standby(
    view: &CarryView<'_>,
    word: &SlotsSummary,
    name: &str,
) -> (Option<CarryStep>, Option<Carried>) {
    let slot = view.slots.iter().find(|s| s.name == name);
    let note = view.notes.get(name);
    let stands = note.filter(|n| view.stands(n, None));
    // This node drops unneeded slots only if it created them, or had them as a leader's writer.
    let is_leaders = view.follows_cluster()
        && view.specs.contains_key(name)
        && slot.is_some_and(|it| it.kind == Kind::Logical && it.active_pid.is_none());
    let over = |why: &str| match slot.is_some() && (stands.is_some() || is_leaders) {
        true => Some(ends(name, why)),
        false => note.map(|_| CarryStep::Forget { name: name.to_owned() }),
    };
    let Some(spec) = view.specs.get(name) else {
        return (over("the slot is not adopted any more"), None);
    };
    if !spec.is_carried() {
        return (over("`carry` is false for the slot"), None);
    }
    let record = match view.records.get(name) {
        None => return (over("the writer has no slot of this name any more"), None),
        Some(record) if record.gap.is_some() => return (over("the slot has a gap"), None),
        Some(record) => record,
    };
    // Do nothing before the writer reports a complete slot. Until then, the slot here may be the
    // better one.
    let agreed = record.term == view.authority.term && Some(record.node) == view.authority.writer;
    let agreed = agreed || view.follows_cluster();
    let origin = word.carry.get(name).filter(|_| agreed && record.since.is_none());
    let Some(origin) = origin else { return (None, None) };
    if let Some(why) = view.refusal {
        return (over(why), Some(Carried::missing(why)));
    }
    if view.making == Some(name) {
        return (None, Some(Carried { stage: Stage::Making, at: None, why: String::new() }));
    }
    let again = |why: &str| (Some(anew(name, why)), Some(Carried::missing(why)));
    let blocked = |why: &str| (None, Some(Carried::missing(why)));
    let Some(slot) = slot else {
        return match view.failed.get(name) {
            Some(why) => blocked(why),
            None if view.full => blocked("this node's disk has too little space"),
            None if view.making.is_some() => blocked("this node is still creating another slot"),
            None => {
                let make = CarryStep::Make { name: name.to_owned(), origin: origin.clone() };
                (Some(make), Some(Carried::missing("this node is about to create the slot")))
            }
        };
    };
    match stands {
        _ if slot.synced => blocked("PostgreSQL itself synchronizes the slot"),
        _ if slot.active_pid.is_some() => {
            blocked("a client is using a slot with the same name on this node")
        }
        _ if slot.kind == Kind::Physical || slot.temporary => {
            blocked("another slot on this node has the same name")
        }
        None => again("the slot is from an earlier term, and has a gap"),
        _ if !is_whole(slot) => {
            again(slot.invalid.as_deref().unwrap_or("WAL that the slot needs is gone"))
        }
        Some(note) if Origin::of(slot).as_ref() != Some(origin) || note.origin != *origin => {
            again("the writer's slot has another plugin, database or type")
        }
        Some(_) if view.full => (
            Some(ends(name, "this node's disk has too little space")),
            Some(Carried::missing("this node's disk has too little space")),
        ),
        Some(note) => moved(view, word, (name, slot), note),
    }
}

/// The next action on a complete slot, and its report.
fn moved(
    view: &CarryView<'_>,
    word: &SlotsSummary,
    (name, slot): (&str, &Slot),
    note: &Note,
) -> (Option<CarryStep>, Option<Carried>) {
    let consumer = word.confirmed.get(name).copied();
    let (at, owned) = (slot.confirmed, name.to_owned());
    let ready = at.is_some() && at <= consumer;
    let to = consumer.map(|c| c.min(view.replayed)).filter(|to| Some(*to) > at);
    let step = match (ready, note.ready, to) {
        (true, false, _) => Some(CarryStep::Ready { name: owned }),
        (false, true, _) => Some(CarryStep::Unready { name: owned }),
        (true, true, Some(to)) => {
            let database = note.origin.database.clone();
            Some(CarryStep::Advance { name: owned, database, to })
        }
        (true, true, None) | (false, false, _) => None,
    };
    let stage = if ready && note.ready { Stage::Ready } else { Stage::Made };
    (step, Some(Carried { stage, at, why: String::new() }))
}

/// Checks whether a consumer can continue from a slot that the new writer carried. `Err` is the
/// reason why not. `consumer` is its last confirmed position that the former writer reported.
pub(super) fn goes_on(
    slot: &Slot,
    note: &Note,
    consumer: Option<Lsn>,
    since: &[&Reign],
) -> Result<(), String> {
    if !is_whole(slot) {
        let why = slot.invalid.as_deref().unwrap_or("WAL that the slot needs is gone");
        return Err(format!("PostgreSQL invalidated the slot ({why})"));
    }
    if Origin::of(slot).as_ref() != Some(&note.origin) {
        return Err("another slot with the same name has replaced the synchronized slot".to_owned());
    }
    let Some(at) = slot.confirmed else {
        return Err("that node was still creating the slot".to_owned());
    };
    if !note.ready || consumer.is_some_and(|c| c < at) {
        return Err(format!("the slot was not ready, and begins at {at}"));
    }
    // If WAL was lost, the consumer may have confirmed a position beyond the new writer's first
    // one, and would skip new changes.
    if since.iter().any(|r| r.lossy || r.lost_bytes > 0) {
        return Err("a failover may have lost WAL that the consumer had read".to_owned());
    }
    Ok(())
}

#[cfg(test)]
#[path = "sync/tests.rs"]
mod tests;
