//! The parts of a change that may use something new.

use crate::alert::Rule;
use crate::document::Document;
use crate::drill::Drill;
use crate::state::Change;

/// The alert rules that a change names.
pub(super) fn rules(change: &Change) -> Vec<Rule> {
    match change {
        Change::FireAlert { alert } => vec![alert.key.rule],
        Change::ResolveAlert { key } => vec![key.rule],
        Change::Silence { silence } => silence.rule.into_iter().collect(),
        Change::EndSilence { rule, .. } => rule.iter().copied().collect(),
        Change::Adopt { state } => state.alerts.rules().collect(),
        _ => Vec::new(),
    }
}

/// The drills that a change names.
pub(super) fn drills(change: &Change) -> Vec<Drill> {
    match change {
        Change::BeginDrill { drill, .. } => vec![*drill],
        Change::EndDrill { record } => vec![record.drill],
        Change::Adopt { state } => {
            let past = state.drills.iter().map(|record| record.drill);
            past.chain(state.drill.as_ref().map(|running| running.drill)).collect()
        }
        _ => Vec::new(),
    }
}

/// The cluster documents that a change carries.
pub(super) fn documents(change: &Change) -> Vec<&Document> {
    match change {
        Change::Found { document, .. }
        | Change::SetDocument { document, .. }
        | Change::ApplyFile { document, .. } => vec![document],
        Change::Adopt { state } => state.documents.iter().map(|v| &*v.document).collect(),
        _ => Vec::new(),
    }
}
