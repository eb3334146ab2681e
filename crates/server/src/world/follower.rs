//! What a gateway must know while its cluster does not lead.

use std::sync::Arc;

use quorate_agent::Node;
use quorate_core::State;
use quorate_core::follow::FROM_ARCHIVE;
use quorate_core::limits::HEAD_OVERDUE_MS;
use quorate_core::state::{Lead, Source};

/// Where writes belong, for errors. `None` while the cluster leads.
pub(super) fn hint(lead: &Lead) -> Option<Arc<str>> {
    let mut why = lead.why_no_writer()?;
    why[..1].make_ascii_uppercase();
    let superseding = lead.superseded_by.as_ref().map(|claim| &claim.gateways[..]);
    Some(match superseding.or(lead.source().map(Source::gateways)).unwrap_or_default() {
        [] => format!("{why}. Send writes to the cluster that leads.").into(),
        gateways => format!("{why}. Send writes to {}.", gateways.join(", ")).into(),
    })
}

/// Replication lag that may be none: an archive shows only this often that its cluster is idle.
pub(super) fn unmeasured_ms(node: &Node, state: &State) -> u64 {
    let own = state.lead.source().and_then(|_| node.own_status());
    if own.is_some_and(|own| own.because.rule == FROM_ARCHIVE) { HEAD_OVERDUE_MS } else { 0 }
}
