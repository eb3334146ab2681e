//! Decides which copies of a page are damaged. Pure.
//!
//! Healthy copies of a page have different bytes, because of hints. But every logged change sets the
//! page's LSN, and a checkpoint writes all changes before its redo position. So a copy is outdated if
//! another has a higher LSN that is not after this node's redo position.

use quorate_api::scrub::PageLook;
use quorate_core::damage::Flaw;
use quorate_core::scrub::PageState;
use quorate_core::{Lsn, NodeId};

/// The build of a GiST index gives the writer's pages this LSN, and a standby's that of their record.
const GIST_BUILD: Lsn = Lsn(1);

/// A node that has read pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Reader {
    pub(crate) node: NodeId,
    /// Its redo position, which it has read before the pages.
    pub(crate) redo: Lsn,
    /// False for a delayed standby. It has tables that the others have dropped, and lacks newer ones.
    pub(crate) is_compared: bool,
}

/// One node's copy of a page.
pub(crate) type Copy = (Reader, PageLook);

/// What a comparison finds wrong with one copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Verdict {
    /// `None`: it seems outdated, but may differ only in hints that Quorate cannot remove.
    pub(crate) flaw: Option<Flaw>,
    /// The node whose newer copy proves that.
    pub(crate) witness: Option<NodeId>,
}

/// The first sight, by states alone: whether this copy needs a closer look.
pub(crate) fn is_suspect(own: (Reader, PageState), all: &[(Reader, PageState)]) -> bool {
    let is_rejected = matches!(own.1, PageState::Damaged | PageState::Unreadable);
    is_rejected || newer(own, all.iter().copied()).is_some()
}

/// The node with the newest copy that proves this one outdated.
fn newer(
    (own, state): (Reader, PageState),
    all: impl Iterator<Item = (Reader, PageState)>,
) -> Option<NodeId> {
    let mine = state.lsn().filter(|lsn| *lsn != GIST_BUILD && own.is_compared)?;
    let others = all.filter(|(other, _)| other.is_compared);
    let lsns = others.filter_map(|(other, state)| Some((state.lsn()?, other.node)));
    let proofs = lsns.filter(|(theirs, _)| *theirs > mine.max(GIST_BUILD) && *theirs <= own.redo);
    proofs.max().map(|(_, node)| node)
}

/// The copy of one node.
pub(crate) fn look_of(copies: &[Copy], node: NodeId) -> Option<PageLook> {
    copies.iter().find(|(reader, _)| reader.node == node).map(|(_, look)| *look)
}

/// A closer look at one node's copy. `None`: nothing is wrong with it, or that node has not read it.
pub(crate) fn judge(copies: &[Copy], node: NodeId) -> Option<Verdict> {
    let (reader, look) = *copies.iter().find(|(reader, _)| reader.node == node)?;
    let rejected = |flaw| Some(Verdict { flaw: Some(flaw), witness: None });
    match look.state {
        PageState::Damaged => return rejected(Flaw::Checksum),
        PageState::Unreadable => return rejected(Flaw::Unreadable),
        _ => {}
    }
    let states = copies.iter().map(|(reader, look)| (*reader, look.state));
    let witness = newer((reader, look.state), states)?;
    let flaw = match (look.state, look.without_hints, look_of(copies, witness)?.without_hints) {
        (PageState::Intact(_), None, None) => None,
        (PageState::Intact(_), mine, theirs) if mine == theirs => return None,
        (PageState::Intact(_), ..) => Some(Flaw::Outdated),
        _ => Some(Flaw::Missing),
    };
    Some(Verdict { flaw, witness: Some(witness) })
}

/// The verdict that holds after a checkpoint on all nodes. Neither the copy nor its witness may have
/// changed, because a read can meet a write, and the nodes truncate and drop files at different times.
pub(crate) fn confirm(before: &[Copy], after: &[Copy], node: NodeId) -> Option<Verdict> {
    let verdict = judge(before, node)?;
    let is_unchanged = |node| look_of(before, node) == look_of(after, node);
    (is_unchanged(node) && verdict.witness.is_none_or(is_unchanged)).then_some(verdict)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) const REDO: u64 = 1000;

    pub(crate) fn node(index: usize) -> NodeId {
        format!("n{}", index + 1).parse().unwrap()
    }

    /// A table's page whose rows depend on its LSN.
    pub(crate) fn intact(lsn: u64) -> PageLook {
        let state = PageState::Intact(Lsn(lsn));
        PageLook { state, hash: lsn, without_hints: Some(lsn), header_lsn: Lsn(lsn) }
    }

    pub(crate) fn other(state: PageState) -> PageLook {
        PageLook { state, hash: 7, without_hints: None, header_lsn: Lsn(0) }
    }

    pub(crate) fn copies(looks: &[PageLook]) -> Vec<Copy> {
        let reader = |index| Reader { node: node(index), redo: Lsn(REDO), is_compared: true };
        looks.iter().enumerate().map(|(index, look)| (reader(index), *look)).collect()
    }

    /// The verdict on the first copy, which the first sight must not have passed.
    fn first(copies: &[Copy]) -> Option<Option<Flaw>> {
        let verdict = judge(copies, node(0));
        let states: Vec<_> = copies.iter().map(|(reader, look)| (*reader, look.state)).collect();
        assert!(verdict.is_none() || is_suspect(states[0], &states));
        verdict.map(|verdict| verdict.flaw)
    }

    #[test]
    fn a_page_that_postgresql_rejects_is_damaged_without_any_other_copy() {
        assert_eq!(first(&copies(&[other(PageState::Damaged)])), Some(Some(Flaw::Checksum)));
        assert_eq!(first(&copies(&[other(PageState::Unreadable)])), Some(Some(Flaw::Unreadable)));
    }

    #[test]
    fn a_lower_lsn_counts_only_up_to_the_nodes_own_redo_position() {
        let against = |theirs| first(&copies(&[intact(50), intact(theirs)]));
        assert_eq!([49, 50, REDO + 1].map(against), [None; 3]);
        assert_eq!([51, REDO].map(against), [Some(Some(Flaw::Outdated)); 2]);
        let mut behind = copies(&[intact(50), intact(60)]);
        behind[0].0.redo = Lsn(59);
        assert_eq!(first(&behind), None);
    }

    #[test]
    fn zeros_and_missing_pages_have_lsn_0() {
        for state in [PageState::Zeros, PageState::Missing, PageState::NoFile] {
            assert_eq!(first(&copies(&[other(state), intact(50)])), Some(Some(Flaw::Missing)));
            assert_eq!(first(&copies(&[other(state), intact(0), other(PageState::Zeros)])), None);
        }
    }

    #[test]
    fn the_lsn_of_a_gist_build_is_ignored() {
        assert_eq!(first(&copies(&[intact(1), intact(50)])), None);
        assert_eq!(first(&copies(&[other(PageState::Missing), intact(1)])), None);
    }

    #[test]
    fn a_difference_in_hints_is_no_damage_and_unknown_hints_prove_none() {
        let hinted = PageLook { without_hints: Some(50), ..intact(60) };
        assert_eq!(first(&copies(&[intact(50), hinted])), None);
        let unmasked = |lsn| PageLook { without_hints: None, ..intact(lsn) };
        assert_eq!(first(&copies(&[unmasked(50), unmasked(60)])), Some(None));
    }

    #[test]
    fn a_delayed_standby_and_an_unlogged_relation_are_not_compared() {
        for delayed in [0, 1] {
            let mut all = copies(&[other(PageState::NoFile), intact(50)]);
            all[delayed].0.is_compared = false;
            assert_eq!(first(&all), None);
        }
        assert_eq!(first(&copies(&[other(PageState::Unlogged), intact(50)])), None);
    }

    #[test]
    fn a_suspect_counts_only_if_it_and_its_witness_stay_as_they_are() {
        let missing = other(PageState::Missing);
        let before = copies(&[missing, intact(50)]);
        let counts = |after: &[PageLook]| confirm(&before, &copies(after), node(0)).is_some();
        assert!(counts(&[missing, intact(50)]));
        assert!(!counts(&[intact(50), intact(50)]), "a write was under way");
        assert!(!counts(&[missing, missing]), "the other node has replayed the truncation");
        assert!(!counts(&[missing]), "the witness has not reached the checkpoint");
    }
}
