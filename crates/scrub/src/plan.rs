//! Decides which damaged pages are repaired, from where, and in which order. Pure.
//!
//! A wrong repair is worse than none, so a page in doubt gets no source.

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::scrub::{PlannedPage, RepairPlan, RepairStep};
use quorate_core::damage::{BadPage, Flaw};
use quorate_core::scrub::{PageState, Repair};
use quorate_core::state::WallMillis;
use quorate_core::{Lsn, NodeId};

use crate::compare::{Copy, judge, look_of};
use crate::limits::{REPAIRED_PAGES_MAX, REPAIRS_APART_MS};

/// What can be done about a page on a node's list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Remedy {
    /// Nothing is wrong with it any more.
    Healed,
    /// This node has a good copy.
    From(NodeId),
    /// No copy is known to be good.
    NoGoodCopy,
    /// It changes, or a node is absent that might know better.
    Later,
}

/// The copies of one page, before and after a checkpoint on all nodes.
#[derive(Debug)]
pub(crate) struct Evidence<'a> {
    pub(crate) before: &'a [Copy],
    /// Only of the nodes that have reached the checkpoint.
    pub(crate) after: &'a [Copy],
    /// The checkpoint's redo position.
    pub(crate) redo: Lsn,
    /// Whether all nodes have, except delayed ones.
    pub(crate) is_complete: bool,
    /// The nodes that have this page on their lists.
    pub(crate) listed_on: &'a BTreeSet<NodeId>,
}

/// Judges a page that is on the list of `node` for this flaw.
pub(crate) fn remedy(node: NodeId, flaw: Flaw, evidence: &Evidence<'_>) -> Remedy {
    let Evidence { before, after, redo, .. } = *evidence;
    let Some(own) = look_of(after, node) else { return Remedy::Later };
    if own.state == PageState::Unlogged {
        return Remedy::NoGoodCopy;
    }
    if judge(after, node).is_none_or(|verdict| verdict.flaw.is_none()) {
        let was_rejected = matches!(flaw, Flaw::Checksum | Flaw::Unreadable);
        return if was_rejected || evidence.is_complete { Remedy::Healed } else { Remedy::Later };
    }
    let others = after.iter().filter(|(other, _)| other.is_compared && other.node != node);
    let others = others.filter(|(other, _)| !evidence.listed_on.contains(&other.node));
    let intact = |(other, look): &Copy| match look.state {
        PageState::Intact(lsn) => Some((lsn, other.node)),
        _ => None,
    };
    let intact: Vec<_> = others.filter_map(intact).collect();
    let lacking = if evidence.is_complete { Remedy::NoGoodCopy } else { Remedy::Later };
    let Some(&(newest, source)) = intact.iter().max() else { return lacking };
    if newest > redo || look_of(before, node) != Some(own) {
        return Remedy::Later;
    }
    // A lone copy may have lost a write itself, which the damaged page's header would still show.
    let is_lone = intact.iter().filter(|(lsn, _)| *lsn == newest).count() == 1;
    let is_older = newest < own.header_lsn && own.header_lsn <= redo;
    let is_intact = matches!(own.state, PageState::Intact(_));
    if is_older && (is_lone || is_intact) { lacking } else { Remedy::From(source) }
}

/// What the order of repairs depends on.
#[derive(Debug)]
pub(crate) struct Cluster<'a> {
    pub(crate) writer: NodeId,
    /// The standbys that can take over, best first.
    pub(crate) successors: &'a [NodeId],
    /// The standbys without which commits go on.
    pub(crate) spare: &'a BTreeSet<NodeId>,
    pub(crate) has_checksums: bool,
    pub(crate) repairs: &'a BTreeMap<NodeId, Repair>,
    pub(crate) now: WallMillis,
    /// Whether no operator has asked. A node that needs a new disk is then left alone.
    pub(crate) is_automatic: bool,
}

/// Orders the repairs. `obstacles` has the reasons that are known already.
pub(crate) fn plan(
    pages: Vec<PlannedPage>,
    obstacles: BTreeMap<NodeId, String>,
    cluster: &Cluster<'_>,
) -> RepairPlan {
    let mut plan = RepairPlan { pages, obstacles, ..RepairPlan::default() };
    let nodes: BTreeSet<NodeId> = plan.pages.iter().map(|page| page.node).collect();
    let mut repaired = BTreeSet::new();
    for node in nodes {
        let own = || plan.pages.iter().filter(|page| page.node == node);
        let has_source = own().any(|page| page.source.is_some());
        let worn = worn(node, own().count(), cluster);
        if !cluster.has_checksums {
            let why = "the pages have no checksums, so no copy can be proved good";
            plan.obstacles.insert(node, why.to_owned());
        } else if has_source && node != cluster.writer && !cluster.spare.contains(&node) {
            let why = "commits need this node now: start the other standbys";
            plan.obstacles.insert(node, why.to_owned());
        } else if has_source && (node == cluster.writer || worn.is_none() || !cluster.is_automatic)
        {
            repaired.insert(node);
        }
        plan.worn_disks.extend(worn.map(|why| (node, why)));
    }
    let standbys = repaired.iter().filter(|node| **node != cluster.writer);
    plan.steps.extend(standbys.map(|node| RepairStep::Replace { node: *node }));
    if repaired.contains(&cluster.writer) {
        plan_writer(&mut plan, &repaired, cluster);
    }
    if !cluster.has_checksums {
        plan.pages.iter_mut().for_each(|page| page.source = None);
    }
    plan
}

/// The next writer may have no damaged page, except those of which no node has a good copy.
fn plan_writer(plan: &mut RepairPlan, repaired: &BTreeSet<NodeId>, cluster: &Cluster<'_>) {
    let left_on = |node: NodeId| -> BTreeSet<&BadPage> {
        let own = plan.pages.iter().filter(|page| page.node == node);
        let left = own.filter(|page| page.source.is_none() || !repaired.contains(&node));
        left.map(|page| &page.damaged.page).collect()
    };
    let lost = left_on(cluster.writer);
    match cluster.successors.iter().copied().find(|node| left_on(*node).is_subset(&lost)) {
        Some(node) => {
            plan.steps.push(RepairStep::Switchover { node });
            plan.steps.push(RepairStep::Replace { node: cluster.writer });
        }
        None => {
            let why = "it is the writer, and no intact standby can take over now";
            plan.obstacles.insert(cluster.writer, why.to_owned());
        }
    }
}

/// Why a node needs a new disk.
fn worn(node: NodeId, pages: usize, cluster: &Cluster<'_>) -> Option<String> {
    let is_recent = |repair: &Repair| cluster.now.saturating_sub(repair.at) < REPAIRS_APART_MS;
    if pages > REPAIRED_PAGES_MAX {
        return Some(format!("it has more than {REPAIRED_PAGES_MAX} damaged pages"));
    }
    let is_repeated = cluster.repairs.get(&node).is_some_and(is_recent);
    is_repeated.then(|| "it needed a repair less than 30 days ago".to_owned())
}

#[cfg(test)]
mod tests {
    use quorate_api::scrub::PageLook;
    use quorate_core::damage::DamagedPage;

    use super::*;
    use crate::compare::tests::{REDO, copies, intact, node, other};

    fn of(before: &[PageLook], after: &[PageLook], flaw: Flaw, is_complete: bool) -> Remedy {
        let (before, after) = (&copies(before), &copies(after));
        let listed_on = &BTreeSet::from([node(0)]);
        remedy(node(0), flaw, &Evidence { before, after, redo: Lsn(REDO), is_complete, listed_on })
    }

    fn steady(looks: &[PageLook]) -> Remedy {
        of(looks, looks, Flaw::Checksum, true)
    }

    fn flipped(header_lsn: u64) -> PageLook {
        PageLook { header_lsn: Lsn(header_lsn), ..other(PageState::Damaged) }
    }

    #[test]
    fn the_source_is_the_newest_intact_copy() {
        assert_eq!(steady(&[flipped(60), intact(60), intact(50)]), Remedy::From(node(1)));
        assert_eq!(steady(&[intact(40), flipped(60), intact(60)]), Remedy::From(node(2)));
        assert_eq!(
            steady(&[flipped(60), flipped(60), other(PageState::Zeros)]),
            Remedy::NoGoodCopy
        );
    }

    #[test]
    fn a_lone_copy_that_is_older_than_the_damaged_header_is_no_source() {
        assert_eq!(steady(&[flipped(60), intact(50)]), Remedy::NoGoodCopy);
        assert_eq!(steady(&[flipped(60), intact(50), intact(50)]), Remedy::From(node(2)));
        assert_eq!(steady(&[flipped(REDO + 1), intact(50)]), Remedy::From(node(1)));
    }

    #[test]
    fn a_copy_that_is_on_its_own_nodes_list_is_no_source() {
        let all = &copies(&[flipped(50), intact(50)]);
        let listed_on = &BTreeSet::from([node(0), node(1)]);
        let seen =
            Evidence { before: all, after: all, redo: Lsn(REDO), is_complete: true, listed_on };
        assert_eq!(remedy(node(0), Flaw::Checksum, &seen), Remedy::NoGoodCopy);
    }

    #[test]
    fn a_page_that_changes_is_left_alone() {
        assert_eq!(steady(&[flipped(50), intact(50), intact(REDO + 1)]), Remedy::Later);
        let after = [flipped(50), intact(50)];
        assert_eq!(of(&[intact(50), intact(50)], &after, Flaw::Checksum, true), Remedy::Later);
    }

    #[test]
    fn an_outdated_page_is_healed_only_if_all_nodes_say_so() {
        let equal = [intact(50), intact(50)];
        assert_eq!(of(&equal, &equal, Flaw::Outdated, true), Remedy::Healed);
        assert_eq!(of(&equal, &equal, Flaw::Outdated, false), Remedy::Later);
        assert_eq!(of(&equal, &equal, Flaw::Checksum, false), Remedy::Healed);
    }

    /// Each page is its node, its block, and whether it has a source. The first node is the writer.
    fn planned(pages: &[(usize, u32, bool)], change: impl Fn(&mut Cluster<'_>)) -> RepairPlan {
        let page = |&(index, block, has_source): &(usize, u32, bool)| PlannedPage {
            node: node(index),
            damaged: DamagedPage::new(BadPage { file: "base/5/9".into(), block }, Flaw::Checksum),
            source: has_source.then(|| node(9)),
        };
        let repairs = BTreeMap::from([(node(2), Repair { at: 0, pages: 1 })]);
        let mut cluster = Cluster {
            writer: node(0),
            successors: &[node(1), node(2)],
            spare: &BTreeSet::from([node(1), node(2)]),
            has_checksums: true,
            repairs: &repairs,
            now: REPAIRS_APART_MS,
            is_automatic: true,
        };
        change(&mut cluster);
        plan(pages.iter().map(page).collect(), BTreeMap::new(), &cluster)
    }

    fn replace(index: usize) -> RepairStep {
        RepairStep::Replace { node: node(index) }
    }

    #[test]
    fn standbys_come_first_and_the_writer_hands_over_to_an_intact_one() {
        let to = |index| RepairStep::Switchover { node: node(index) };
        let steps = |pages: &[_]| planned(pages, |_| {}).steps;
        assert_eq!(steps(&[(0, 1, true), (1, 2, true)]), [replace(1), to(1), replace(0)]);
        assert_eq!(steps(&[(0, 1, true), (1, 2, false)]), [to(2), replace(0)]);
        assert_eq!(steps(&[(0, 1, true), (1, 2, false), (2, 3, false)]), []);
        assert_eq!(steps(&[(0, 1, true), (0, 2, false), (1, 2, false)]), [to(1), replace(0)]);
        assert_eq!(steps(&[(0, 1, false)]), []);
    }

    #[test]
    fn nothing_is_repaired_without_checksums_or_while_commits_need_the_node() {
        static NOBODY: BTreeSet<NodeId> = BTreeSet::new();
        for plan in [
            planned(&[(1, 1, true)], |cluster| cluster.has_checksums = false),
            planned(&[(1, 1, true)], |cluster| cluster.spare = &NOBODY),
        ] {
            assert!(plan.steps.is_empty() && plan.obstacles.contains_key(&node(1)));
        }
    }

    #[test]
    fn only_an_operator_repairs_a_node_that_needs_a_new_disk() {
        let many: Vec<_> = (0..=100).map(|block| (2, block, true)).collect();
        assert_eq!(planned(&many[..100], |_| {}).steps, [replace(2)]);
        for (pages, now) in [(&many[..], REPAIRS_APART_MS), (&many[..1], REPAIRS_APART_MS - 1)] {
            let automatic = planned(pages, |cluster| cluster.now = now);
            assert!(automatic.steps.is_empty() && automatic.worn_disks.contains_key(&node(2)));
            let asked =
                planned(pages, |cluster| (cluster.now, cluster.is_automatic) = (now, false));
            assert_eq!((asked.steps, asked.worn_disks), (vec![replace(2)], automatic.worn_disks));
        }
    }
}
