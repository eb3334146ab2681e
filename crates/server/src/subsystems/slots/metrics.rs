//! Metrics of this node's replication slots.

use std::cmp::Reverse;
use std::fmt;

use quorate_api::slots::SlotsReport;
use quorate_core::limits::SLOTS_ADOPTED_MAX;
use quorate_core::slots::SlotStanding;

use crate::exposition::{Out, gauge, seconds};

/// Most slots with metrics, adopted ones first. Each slot has up to four time series.
pub(crate) const SLOTS_MAX: usize = 2 * SLOTS_ADOPTED_MAX;

pub(crate) fn encode(report: &SlotsReport, out: &mut Out<'_>) -> fmt::Result {
    let SlotsReport { node, end, slots, .. } = report;
    let node = node.to_string();
    let count = [(vec![("node", node.as_str())], slots.len() as f64)];
    out.all(&gauge("quorate_slots", "Replication slots of this node."), count)?;
    // Temporary slots often have new names, and would create ever more time series.
    let mut told: Vec<&SlotStanding> = slots.iter().filter(|s| !s.slot.temporary).collect();
    told.sort_by_key(|s| (s.spec.is_none(), Reverse(s.retained)));
    told.truncate(SLOTS_MAX);
    let mut each = |name, help, value: &dyn Fn(&SlotStanding) -> Option<f64>| {
        let series = told.iter().filter_map(|s| {
            let labels = vec![("node", node.as_str()), ("slot", s.slot.name.as_str())];
            Some((labels, value(s)?))
        });
        out.all(&gauge(name, help), series)
    };
    each("quorate_slot_retained_bytes", "WAL that a slot of this node keeps.", &|s| {
        Some(s.retained as f64)
    })?;
    each("quorate_slot_budget_bytes", "WAL that an adopted slot may keep.", &|s| {
        s.spec.as_ref().map(|spec| spec.max_bytes as f64)
    })?;
    each(
        "quorate_slot_unconfirmed_bytes",
        "WAL that the slot's consumer has not confirmed.",
        &|s| s.slot.reached().map(|at| end.bytes_since(at) as f64),
    )?;
    each("quorate_slot_lag_seconds", "Replication lag of the slot's consumer.", &|s| {
        s.lag_ms.map(seconds)
    })
}
