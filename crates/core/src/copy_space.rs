//! What a node does if a copy of the database does not fit beside its old data.
//!
//! The old data may hold commits that this node has confirmed. It is deleted only with this proof:
//! **after this node's server has stopped, the writer writes a WAL record, and a commit set without
//! this node flushes it.**
//!
//! Those nodes then hold all that this node has confirmed. And two nodes cannot rely on each other,
//! however old their reports are: each would have flushed a record after the other one had stopped.

use std::collections::BTreeSet;

use crate::authority::Phase;
use crate::because::list;
use crate::coordinator::ClusterView;
use crate::finding::Finding;
use crate::findings::steps_to_write;
use crate::human_readable::bytes;
use crate::limits::COPY_SPARE_BYTES_MIN;
use crate::slots::DiskSpec;
use crate::{Lsn, NodeId, Term, observed};

/// A disk on which a copy needs space.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Space {
    /// A directory on it.
    pub place: String,
    /// Bytes of the copy, and those that must stay free.
    pub needed: u64,
    /// Bytes that are free, or hold an unfinished copy.
    pub free: u64,
    /// Bytes that deleting the old data would free.
    pub old: u64,
}

/// The end of a WAL record that the writer of a term wrote after this node's server had stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Probe {
    /// The writer's term.
    pub term: Term,
    /// The record's end.
    pub end: Lsn,
}

/// The old data of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OldData {
    /// It could still take part in an election, or start a cluster again.
    Usable,
    /// An operator has given it up, or no server can start on it.
    GivenUp,
}

/// The next step of a copy that lacks space.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Delete the old data, because these nodes hold every commit. Empty in a cluster that follows.
    DeleteOld(BTreeSet<NodeId>),
    /// Keep the old data and the free space.
    Wait(Finding),
}

/// The bytes that a copy leaves free on a disk of this size. Less than `stop_bytes`, because the
/// `TRUNCATE` that frees equal disks may have to wait for this copy.
pub fn spare_bytes(spec: &DiskSpec, total: u64) -> u64 {
    (spec.limits(total).stop / 2).max(COPY_SPARE_BYTES_MIN)
}

/// The disk that lacks space: if there are several, one that lacks it even without the old data.
pub fn shortage(disks: Vec<Space>) -> Option<Space> {
    disks.into_iter().filter(|it| it.needed > it.free).min_by_key(Space::fits_alone)
}

/// Decides about a [`shortage`]. Without a probe, nothing is proven.
pub fn decide(view: &ClusterView<'_>, space: &Space, old: OldData, probe: Option<Probe>) -> Step {
    let me = view.me;
    let add = format!("Free {} on {me}, or enlarge its disk", bytes(space.lacking()));
    if !space.fits_alone() {
        return Step::Wait(space.finding(me, "", add));
    }
    let rebuild = format!("run `quorate rebuild {me} --yes`");
    if !view.state.lead.leads() {
        // No commit depends on a cluster that follows, but it is there for the loss of the other one.
        let remedy = format!("{add}. Or {rebuild}, which deletes the old data first");
        return match old {
            OldData::GivenUp => Step::DeleteOld(BTreeSet::new()),
            OldData::Usable => Step::Wait(space.finding(me, "", remedy)),
        };
    }
    let holders = probe.map(|probe| holders(view, probe)).unwrap_or_default();
    // The commit rule may accept a single copy, but only an operator deletes the last other one.
    let needs_order = holders.len() == 1 && old == OldData::Usable;
    if is_commit_set(view, &holders) && !needs_order {
        return Step::DeleteOld(holders);
    }
    let mut steps = steps_to_write(view, &holders);
    steps.extend(needs_order.then_some(rebuild));
    if holders.is_empty() || steps.is_empty() {
        let why = ". The old data stays until other nodes are proven to hold every commit";
        return Step::Wait(space.finding(me, why, add));
    }
    let only = list(&holders);
    let why = format!(". The old data stays, because otherwise only {only} would hold the commits");
    let remedy = format!(
        "{add}, or start any absent standby. Or {}: commits are then only on {only} until the copy \
         ends, and are lost with the data there. Undo any changed setting afterwards",
        steps.join(" and ")
    );
    Step::Wait(space.finding(me, &why, remedy))
}

/// Why a rebuild would stop this standby, and then wait for an operator because of a [`shortage`].
pub fn refuses_rebuild(view: &ClusterView<'_>, space: &Space) -> Option<String> {
    // The deletion itself has its own proof, so any standby that streams will do.
    let probe = Probe { term: view.state.authority.term, end: Lsn(0) };
    let rule_will_do = space.fits_alone() && steps_to_write(view, &holders(view, probe)).is_empty();
    match decide(view, space, OldData::GivenUp, Some(probe)) {
        Step::Wait(finding) if !rule_will_do => Some(finding.text()),
        Step::Wait(_) | Step::DeleteOld(_) => None,
    }
}

/// The other nodes that have flushed the probe, by the report of its writer.
fn holders(view: &ClusterView<'_>, probe: Probe) -> BTreeSet<NodeId> {
    let authority = &view.state.authority;
    let is_present = authority.term == probe.term && authority.phase == Phase::Serving;
    let writer = authority.writer.filter(|writer| is_present && *writer != view.me);
    let (Some(writer), Some(report)) = (writer, observed::writer_word(view)) else {
        return BTreeSet::new();
    };
    // This node's state may lack a newer, stricter rule.
    if authority.rule().is_none_or(|rule| rule.generation < report.rule) {
        return BTreeSet::new();
    }
    let standbys = report.standbys.iter().filter(|(_, link)| link.flushed >= probe.end);
    standbys.map(|(node, _)| *node).filter(|node| *node != view.me).chain([writer]).collect()
}

fn is_commit_set(view: &ClusterView<'_>, holders: &BTreeSet<NodeId>) -> bool {
    let rules = &view.state.authority.rules;
    !holders.is_empty() && rules.iter().all(|rule| rule.is_commit_set(holders))
}

impl Space {
    fn fits_alone(&self) -> bool {
        self.needed <= self.free.saturating_add(self.old)
    }

    /// The least additional space with which the copy can go on.
    fn lacking(&self) -> u64 {
        let beside = self.needed.saturating_sub(self.free);
        if self.fits_alone() { beside } else { beside - self.old }
    }

    fn finding(&self, me: NodeId, why: &str, remedy: String) -> Finding {
        let (needed, free) = (bytes(self.needed), bytes(self.free));
        let old = match self.old {
            0 => String::new(),
            old => format!(" beside {} of old data", bytes(old)),
        };
        let sentence = format!(
            "{me} lacks space for a copy of the database: it needs {needed} in {}, and has \
             {free}{old}{why}",
            self.place
        );
        Finding::new("hosts", "copy-lacks-space", sentence).about(me).remedy(remedy)
    }
}
