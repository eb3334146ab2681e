//! Records of adopted slots in the replicated state.

use super::{Applied, State, WallMillis};
use crate::because::Because;
use crate::slots::{GapCause, SlotChange, SlotRecord};
use crate::{NodeId, Term};

impl State {
    pub(super) fn change_slot(&mut self, at: WallMillis, change: &SlotChange) -> Applied {
        match change {
            SlotChange::Seen { name, term, node, confirmed, carried } => {
                self.check_slot(name, *term, Some(*node))?;
                if self.slots.get(name).is_some_and(|r| r.gap.is_some()) {
                    return Err(format!("no operator has acknowledged the gap of slot {name} yet"));
                }
                let record = SlotRecord {
                    term: *term,
                    node: *node,
                    confirmed: *confirmed,
                    gap: None,
                    since: None,
                };
                self.slots.insert(name.clone(), record);
                if let Some(because) = carried {
                    self.note(at, "slot-carried", because.clone());
                }
                Ok(())
            }
            SlotChange::Lost { name, term, node, gap } => {
                self.check_slot(name, *term, Some(*node))?;
                let kind = match gap.cause {
                    GapCause::Moved
                    | GapCause::LeftBehind
                    | GapCause::Unready
                    | GapCause::ForcedLead
                    | GapCause::Upgrade => "slot-lost",
                    GapCause::Budget | GapCause::Person => "slot-dropped",
                };
                let record = SlotRecord {
                    term: *term,
                    node: *node,
                    confirmed: gap.confirmed,
                    gap: Some(gap.clone()),
                    since: None,
                };
                self.slots.insert(name.clone(), record);
                self.note(at, kind, gap.because.clone());
                Ok(())
            }
            SlotChange::Gone { name, term } => {
                self.check_slot(name, *term, None)?;
                if self.slots.remove(name).is_none() {
                    return Err(format!("Quorate has no record of slot {name}"));
                }
                let text = format!("an operator or client dropped slot {name} outside Quorate");
                self.note(at, "slot-gone", Because::new("slot-11", text));
                Ok(())
            }
            SlotChange::Acknowledge { name } => self.acknowledge_slot(at, name),
        }
    }

    /// Checks that a report about a slot comes from the present writer, and that the slot is
    /// adopted.
    fn check_slot(&self, name: &str, term: Term, node: Option<NodeId>) -> Applied {
        let authority = &self.authority;
        let writer = node.is_none_or(|node| authority.writer == Some(node));
        if authority.term != term || !writer {
            return Err(format!("only the writer of term {} reports slots", authority.term));
        }
        let adopted = self.documents.back().is_some_and(|v| v.document.slots.contains_key(name));
        if adopted { Ok(()) } else { Err(format!("nobody has adopted slot {name}")) }
    }

    fn acknowledge_slot(&mut self, at: WallMillis, name: &str) -> Applied {
        let record = self.slots.get_mut(name);
        let Some((record, gap)) = record.and_then(|r| r.gap.take().map(|gap| (r, gap))) else {
            return Err(format!("slot {name} has no gap to acknowledge"));
        };
        // A new slot begins after this position. So the old slot cannot be mistaken for a new one.
        record.since = Some(gap.resumes.or(gap.confirmed).unwrap_or_default());
        let text =
            format!("an operator acknowledged the gap of slot {name}: consumers may continue");
        self.note(at, "slot-acknowledged", Because::new("op-slots", text));
        Ok(())
    }

    /// Removes the records of slots that are not adopted any more.
    pub(super) fn forget_slots(&mut self) {
        let Some(version) = self.documents.back() else { return };
        self.slots.retain(|name, _| version.document.slots.contains_key(name));
    }
}
