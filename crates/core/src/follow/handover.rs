//! The decisions of `quorate lead`, in both clusters.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::authority::Inheritance;
use crate::because::list;
use crate::document::Timing;
use crate::state::{Handover, LeadChange, Stance, State, WallMillis};
use crate::{Lsn, NodeId, Policy, Rule};

/// What one node of a follower has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "FollowerCopy")]
pub struct Copy {
    /// The WAL that it has replayed.
    pub wal: Inheritance,
    /// The end of the WAL that it has, replayed or not.
    pub received: Lsn,
    /// Whether it has nothing left to replay.
    pub has_replayed_all: bool,
    /// Whether its WAL ends with the shutdown of a foreign primary.
    pub ends_with_shutdown: bool,
    /// The furthest position that it knows the leader has reached.
    pub leader_end: Option<Lsn>,
    /// It has every commit that was acknowledged before this time.
    pub complete_until: Option<WallMillis>,
}

/// The reaction of a cluster that the other one asks for the lead.
#[derive(Debug, Clone, PartialEq)]
pub enum Step {
    /// Answer with this handover.
    Answer(Handover),
    /// Propose this, and decide again.
    Propose(Box<LeadChange>),
    /// Refuse, for this reason.
    Refuse(&'static str),
}

/// Decides about a request for the lead. `number` and `given` are from the record of the `asker`.
pub fn next_step(state: &State, asker: &str, number: u64, given: Option<Handover>) -> Step {
    let (lead, term) = (&state.lead, state.authority.term);
    let is_other_side = lead.partner().is_some_and(|it| it.id == asker);
    match (lead.stance, lead.given, given) {
        (Stance::Leads, ..) => {
            let to = (!lead.further.is_empty()).then(|| asker.to_owned());
            Step::Propose(Box::new(LeadChange::Plan { term, number, to }))
        }
        _ if !is_other_side => Step::Refuse("it has left the lead to a third cluster"),
        (Stance::Follows, Some(own), _) if own.number > number => Step::Answer(own),
        (Stance::Follows, _, Some(handover)) => {
            Step::Propose(Box::new(LeadChange::Return { handover }))
        }
        (Stance::Follows | Stance::Superseded, ..) => Step::Refuse("it does not lead"),
    }
}

/// The nodes that have replayed all of this WAL.
pub fn holds(copies: &BTreeMap<NodeId, Copy>, wal: &Inheritance) -> BTreeSet<NodeId> {
    let has = |copy: &Copy| copy.wal.timeline == wal.timeline && copy.wal.end >= wal.end;
    copies.iter().filter(|(_, copy)| has(copy)).map(|(node, _)| *node).collect()
}

/// The commit rule with which these nodes begin to lead. Even the first commit has as many copies as
/// the cluster document requires.
///
/// # Errors
/// Why the nodes are too few.
pub fn first_rule(state: &State, cohort: BTreeSet<NodeId>) -> Result<Rule, String> {
    let document = state.document();
    let all = state.data_nodes().filter(|n| document.node(*n).counts(document.timing)).count();
    let copies = |wanted: u8| wanted.min(cohort.len() as u8).max(document.least_copies(all));
    let zone = |node: &NodeId| Some((*node, state.nodes.get(node)?.zone.clone()));
    let zone_of: BTreeMap<NodeId, String> = cohort.iter().filter_map(zone).collect();
    let present = zone_of.values().collect::<BTreeSet<_>>().len() as u8;
    let zones = document.copy_zones.min(present).max(document.least_zones());
    let policy = match document.timing {
        Timing::Async | Timing::SemiSync => Policy::Copies(cohort.len().clamp(1, 2) as u8),
        Timing::Sync => Policy::Named {
            copies: copies(document.copies.max(2)),
            all_of: document.sync_nodes.clone(),
        },
        Timing::Quorum if zones > 1 => {
            Policy::Zones { copies: copies(document.copies), zones, zone_of }
        }
        Timing::Quorum => Policy::Copies(copies(document.copies)),
    };
    let rule = Rule { generation: 1, cohort, policy };
    match (rule.cohort.is_empty(), rule.is_commit_set(&rule.cohort)) {
        (true, _) => Err("no node that may become the writer has the data yet".to_owned()),
        (false, false) => Err(format!(
            "commits would need more copies than {}: start more nodes, or lower min_copies, \
             min_copy_zones or sync_nodes",
            list(&rule.cohort)
        )),
        (false, true) => Ok(rule),
    }
}
