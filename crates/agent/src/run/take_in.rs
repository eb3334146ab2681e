//! Updates everything on this node that depends on the replicated state. [`intake`] decides.

use std::collections::BTreeSet;

use quorate_core::NodeId;
use quorate_core::authority::lease::Voters;
use quorate_core::node::intake::{self, Identity, SwitchoverStep};
use quorate_core::node::{Data, Promise};
use quorate_core::state::{Change, State};
use quorate_link::clock;

use super::memory::{Memory, other_writer};
use super::messages::Handles;
use crate::node::Node;
use crate::shared::limits::IDLE_SUSPECT_MIN;

/// The first step of each cycle.
pub(super) fn take_in(handles: &Handles, memory: &mut Memory, state: &State) {
    let (node, authority) = (&*handles.node, &state.authority);
    update_health(node, memory, state);
    memory.terms.surrender.take_if(|it| intake::forgets_surrender(authority, it.term));
    memory.terms.report.take_if(|it| intake::forgets_report(authority, it.term));
    if let Some((job, term)) = memory.jobs.running().zip(memory.jobs.term())
        && intake::cancels_job(authority, job, term, memory.directory.data.needs_log())
    {
        tracing::info!(?job, "cancelled a job because another term began");
        memory.jobs.cancel();
        memory.directory.examine(node);
    }
    memory.directory.examine_if_due(node, authority, memory.jobs.running());
    update_reign(handles, memory, state);
    memory.directory.apply_document(node, state, memory.jobs.running());
    let writer = other_writer(node, state);
    memory.writer_waits = intake::writer_waits(writer.as_ref(), memory.writer_waits, clock::now());
    memory.directory.start_with_log(node, authority, &mut memory.jobs, writer.is_some());
    memory.stream.recheck(node, state);
    identify(handles, memory, state);
}

fn update_health(node: &Node, memory: &Memory, state: &State) {
    let parts = &node.parts;
    let term = state.authority.term;
    let members: BTreeSet<NodeId> = state.nodes.keys().copied().collect();
    let consensus = parts.consensus.status();
    let voters = Voters { names: consensus.voters, version: consensus.voters_version };
    let promised = matches!(memory.terms.promise, Promise::Kept(_));
    parts.health.set_cluster(term, voters, &members, promised);
    parts.health.check_invariants(&state.authority);
    let document = state.document();
    parts.health.set_strict(document.strict_reads);
    parts.health.set_suspect_after(document.suspect_after());
    let is_settled = intake::is_settled(state, node.awaits_calm());
    if !is_settled || document.suspect_after() < IDLE_SUSPECT_MIN {
        parts.health.idle.interrupt();
    }
}

fn update_reign(handles: &Handles, memory: &mut Memory, state: &State) {
    let Some(reign) = &mut memory.terms.reign else { return };
    reign.observe(&handles.node);
    match intake::switchover_step(&state.authority, reign.own.term, reign.gave_up.as_deref()) {
        SwitchoverStep::Resume => {
            reign.gave_up = None;
            if reign.drains() {
                reign.resume(&handles.node);
            }
        }
        SwitchoverStep::Drop(change) => memory.proposals.begin(handles, "drop-switchover", *change),
        SwitchoverStep::Continue => {}
    }
    if let Some(change) = intake::baseline(&reign.own) {
        memory.proposals.begin(handles, "baseline", change);
    }
}

/// Records the database's system identifier for the cluster, once. Later, compares the local one
/// with it.
fn identify(handles: &Handles, memory: &mut Memory, state: &State) {
    let Some(database) = &handles.node.parts.database else { return };
    let facts = database.probes.facts();
    let Some(ours) = facts.borrow().probe.as_ref().map(|p| p.system_id) else { return };
    let is_other_version = || database.directory.is_other_version();
    match intake::identify(state, ours, memory.jobs.running(), is_other_version) {
        Identity::Foreign(why) => memory.directory.data = Data::Refused(why),
        Identity::Accept => {}
        Identity::Record => {
            memory.proposals.begin(handles, "system-id", Change::SystemId { system_id: ours });
        }
    }
}
