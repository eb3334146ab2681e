//! Plans layout changes, and does this node's part of each step.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_core::tables::{Keepers, Layout, Range, Step, TablesChange, majority, plan};
use quorate_core::{NodeId, State};
use tokio::time::timeout;

use super::Upkeep;
use crate::flaw::{self, Flaw};
use crate::limits;
use crate::message::{Reply, Request};
use crate::model::Watermark;
use crate::replica::Stage;

/// The old copies from which each range has been fetched.
type Sources = BTreeMap<Range, BTreeSet<NodeId>>;

impl Upkeep {
    pub(super) async fn move_copies(self: Arc<Self>) {
        let mut states = self.node.replica.state.clone();
        let (mut balanced, mut fetched) = (None, (0, Sources::new()));
        loop {
            let state = Arc::clone(&states.borrow_and_update());
            let (layout, me) = (&state.tables.layout, self.node.me);
            if fetched.0 != layout.step_since {
                fetched = (layout.step_since, Sources::new());
                self.facts().joining_bytes.clear();
            }
            let done = TablesChange::Done { node: me, step_since: layout.step_since };
            let change = match layout.step {
                Step::Stable => self.next_move(&state, &mut balanced),
                _ if !layout.awaited().contains(&me) => None,
                Step::Copy => self.join(&state, &mut fetched.1).await.then_some(done),
                Step::Switch => Some(done),
            };
            if let Some(change) = change
                && let Err(error) = self.node.cluster.propose(change).await
            {
                tracing::debug!(%error, "cannot change the layout of quorum tables");
            }
            drop(timeout(limits::UPKEEP_EVERY, states.changed()).await);
        }
    }

    /// The move that the layout needs, if this node is the one to propose it. `balanced` caches the
    /// last layout number and keepers that needed no move.
    fn next_move(
        &self,
        state: &State,
        balanced: &mut Option<(u64, Keepers)>,
    ) -> Option<TablesChange> {
        let layout = &state.tables.layout;
        let keepers = state.table_keepers();
        let planner = keepers.keys().find(|node| self.node.is_alive(**node));
        let is_known = balanced.as_ref().is_some_and(|b| b.0 == layout.number && b.1 == keepers);
        if planner != Some(&self.node.me) || is_known {
            return None;
        }
        let since = layout.number + 1;
        let plans = layout.rings.iter().map(|(n, ring)| (*n, plan(&ring.now, *n, &keepers, since)));
        let next: BTreeMap<_, _> = plans.filter(|(n, sets)| *sets != layout.rings[n].now).collect();
        if next.is_empty() {
            *balanced = Some((layout.number, keepers));
            return None;
        }
        // An unreachable new copy would stall the move, and writes could tolerate fewer failures.
        let mut joining = next.values().flatten().flatten().filter(|place| place.since == since);
        let is_possible = joining.all(|place| self.node.is_alive(place.node));
        is_possible.then_some(TablesChange::Move { layout: layout.number, next })
    }

    /// Fetches the items of this node's new copies. Returns whether the copies are complete.
    async fn join(self: &Arc<Self>, state: &Arc<State>, fetched: &mut Sources) -> bool {
        let layout = &state.tables.layout;
        let ranges: Vec<_> =
            layout.ranges().filter(|r| layout.is_joining(*r, self.node.me)).collect();
        if !self.fetch_watermarks(state, &ranges).await {
            return false;
        }
        for node in state.tables.disks.keys().filter(|node| self.node.is_alive(**node)) {
            let is_wanted = |range: &Range| {
                let from = fetched.get(range).cloned().unwrap_or_default();
                !is_enough(layout, *range, &from)
                    && !from.contains(node)
                    && gives(layout, *range, *node)
            };
            let wanted: Vec<Range> = ranges.iter().copied().filter(is_wanted).collect();
            if !wanted.is_empty() && self.pull(state, *node, wanted.clone()).await.is_some() {
                for range in wanted {
                    fetched.entry(range).or_default().insert(*node);
                }
            }
        }
        ranges.iter().all(|range| is_enough(layout, *range, fetched.entry(*range).or_default()))
    }

    /// Lets new copies take writes, once they have the old copies' watermarks and clocks. Returns
    /// whether all new copies take writes.
    async fn fetch_watermarks(&self, state: &State, ranges: &[Range]) -> bool {
        let (layout, replica) = (&state.tables.layout, &self.node.replica);
        let copies = replica.store.copies();
        let waits =
            |r: &&Range| copies.ranges.get(r).is_none_or(|copy| copy.stage == Stage::Waiting);
        let mut heard: BTreeMap<Range, (Watermark, BTreeSet<NodeId>)> =
            ranges.iter().filter(waits).map(|range| (*range, Default::default())).collect();
        for node in state.tables.disks.keys() {
            let ranges: Vec<_> =
                heard.keys().copied().filter(|r| gives(layout, *r, *node)).collect();
            if !ranges.is_empty()
                && let Reply::Clock { time, watermarks } =
                    self.node.call(layout, *node, Request::Clock { ranges: ranges.clone() }).await
            {
                replica.store.clock.observe(time);
                for (range, watermark) in ranges.into_iter().zip(watermarks) {
                    let (highest, from) = heard.entry(range).or_default();
                    *highest = highest.join(watermark);
                    from.insert(*node);
                }
            }
        }
        let (waiting, number) = (heard.len(), layout.number);
        heard.retain(|range, (_, from)| is_enough(layout, *range, from));
        let opened = replica.run(move |batch| {
            heard.retain(|_, _| batch.copies.layout == number);
            heard.iter().for_each(|(range, (watermark, _))| batch.open(*range, *watermark));
            Ok(heard.len())
        });
        opened.await.is_ok_and(|opened| opened == waiting)
    }
}

/// Whether a node is an old copy of a range.
fn gives(layout: &Layout, range: Range, node: NodeId) -> bool {
    layout.sets(range)[0].iter().any(|place| place.node == node && !place.lost)
}

/// Whether these old copies together hold every confirmed write, or are all the surviving copies.
fn is_enough(layout: &Layout, range: Range, from: &BTreeSet<NodeId>) -> bool {
    let old = layout.sets(range)[0];
    let needed = if flaw::has(Flaw::CopyFromOne) { 1 } else { majority(range.n) };
    from.len() >= usize::from(needed).min(old.iter().filter(|place| !place.lost).count())
}
