//! The slots that a major upgrade creates.

use std::collections::BTreeMap;

use quorate_core::limits::COPY_SLOT_BYTES;
use quorate_core::slots::{Slot, SlotSpec};
use quorate_core::upgrade::PREFIX;

/// Gives the slots of an upgrade an owner and a budget. They are in no cluster document, because no
/// other writer could use them.
pub(super) fn adopt(
    mut specs: BTreeMap<String, SlotSpec>,
    slots: &[Slot],
) -> BTreeMap<String, SlotSpec> {
    for slot in slots.iter().filter(|slot| slot.name.starts_with(PREFIX)) {
        specs.entry(slot.name.clone()).or_insert_with(|| SlotSpec {
            owner: "Quorate".to_owned(),
            consumer: "the major upgrade".to_owned(),
            max_bytes: COPY_SLOT_BYTES,
            carry: Some(false),
            ..SlotSpec::default()
        });
    }
    specs
}
