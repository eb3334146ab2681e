//! Anti-entropy: each node fetches from each other copy the records that differ from its own.
//!
//! Digests narrow the search from ranges to segments to buckets. New copies fetch their items the
//! same way.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_core::tables::{Layout, Range};
use quorate_core::{NodeId, State};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::Upkeep;
use crate::engine::blocking;
use crate::flaw::{self, Flaw};
use crate::limits;
use crate::message::{Reply, Request, Span, Taken};
use crate::model::{Key, Segment};

impl Upkeep {
    pub(super) async fn repair(self: Arc<Self>) {
        while !flaw::has(Flaw::NoAntiEntropy) {
            sleep(limits::UPKEEP_EVERY).await;
            let state = self.node.state();
            let (layout, me) = (&state.tables.layout, self.node.me);
            for node in state.tables.disks.keys().filter(|n| **n != me && self.node.is_alive(**n)) {
                let is_complete = |r, n| layout.place(r, n).is_some() && !layout.is_joining(r, n);
                let shared =
                    layout.ranges().filter(|r| is_complete(*r, me) && is_complete(*r, *node));
                let shared: Vec<Range> = shared.collect();
                if !shared.is_empty() {
                    self.pull(&state, *node, shared).await;
                }
            }
        }
    }

    /// Fetches and merges a node's records in these ranges. Returns `None` if any part fails.
    pub(super) async fn pull(
        self: &Arc<Self>,
        state: &Arc<State>,
        node: NodeId,
        ranges: Vec<Range>,
    ) -> Option<()> {
        let mut segments = self.differing(state, node, ranges).await?;
        self.facts().to_repair += segments.len();
        let (mut running, mut result) = (JoinSet::new(), Some(()));
        loop {
            while running.len() < limits::REPAIRS_MAX
                && let Some(segment) = segments.pop()
            {
                let (upkeep, state) = (Arc::clone(self), Arc::clone(state));
                running.spawn(async move {
                    upkeep.pull_segment(&state.tables.layout, node, segment).await
                });
            }
            let Some(ended) = running.join_next().await else { return result };
            result = result.and(ended.ok().flatten());
            // One segment may fail permanently, so continue with the rest unless the node is down.
            let given_up = if self.node.is_alive(node) { 0 } else { segments.drain(..).count() };
            result = result.filter(|()| given_up == 0);
            self.facts().to_repair -= 1 + given_up;
        }
    }

    /// The segments in which `node`'s records differ from this node's.
    async fn differing(
        &self,
        state: &State,
        node: NodeId,
        ranges: Vec<Range>,
    ) -> Option<Vec<Segment>> {
        let (layout, store) = (&state.tables.layout, &self.node.replica.store);
        let mut ours = BTreeMap::new();
        for range in &ranges {
            let since = layout.place(*range, store.me)?.since;
            ours.extend(store.digests().of(since, *range).map(|(segment, d)| (segment, d.hash)));
        }
        let summary = Some(ours.values().fold(0, |sum, hash| sum ^ hash));
        let Reply::Digests(theirs) =
            self.node.transfer(layout, node, Request::Digests { ranges, summary }).await
        else {
            return None;
        };
        let mut theirs = theirs.unwrap_or_default();
        theirs.retain(|(segment, ..)| !super::sweep::is_dropped(state, segment.table));
        let mut totals: BTreeMap<Range, u64> = BTreeMap::new();
        for (segment, _, bytes) in theirs.iter().filter(|s| layout.is_joining(s.0.range, store.me))
        {
            *totals.entry(segment.range).or_default() += bytes;
        }
        self.facts().joining_bytes.extend(totals);
        theirs.retain(|(segment, hash, _)| ours.get(segment) != Some(hash));
        Some(theirs.into_iter().map(|(segment, ..)| segment).collect())
    }

    async fn pull_segment(&self, layout: &Layout, node: NodeId, segment: Segment) -> Option<()> {
        let store = &self.node.replica.store;
        let since = layout.place(segment.range, store.me)?.since;
        let mut next = Some(segment.bucket(0));
        while let Some(from) = next {
            let (began, requests) = (Instant::now(), self.requests.load(Ordering::Relaxed));
            let buckets = store.digests().hashes(since, segment);
            let Reply::Listing { hashes, next: after } =
                self.node.transfer(layout, node, Request::Listing { from, buckets }).await
            else {
                return None;
            };
            let wanted =
                blocking(|| self.lacking(since, &hashes)).inspect_err(|e| store.fail(e)).ok()?;
            self.fetch(layout, node, wanted).await?;
            if self.requests.load(Ordering::Relaxed) != requests {
                // Clients get at least half of the time.
                sleep(began.elapsed()).await;
            }
            next = after;
        }
        Some(())
    }

    /// The listed keys whose records this node lacks or holds differently.
    fn lacking(&self, since: u64, hashes: &[(Key, u64)]) -> std::io::Result<Vec<Key>> {
        let mut wanted = Vec::new();
        for bucket in hashes.chunk_by(|a, b| a.0.bucket() == b.0.bucket()) {
            let mut theirs: BTreeMap<Key, u64> = bucket.iter().cloned().collect();
            let span = (&bucket[0].0, &bucket[bucket.len() - 1].0.successor());
            self.node.replica.store.scan(since, span, false, |key, value| {
                if theirs.get(&key) == Some(&key.hash_with(value)) {
                    theirs.remove(&key);
                }
                Ok(true)
            })?;
            wanted.extend(theirs.into_keys());
        }
        Ok(wanted)
    }

    async fn fetch(&self, layout: &Layout, node: NodeId, mut keys: Vec<Key>) -> Option<()> {
        while let Some(range) = keys.first().map(Key::range) {
            let watermark = self.node.replica.store.copies().ranges.get(&range)?.watermark;
            let read = Request::Read { range, watermark, span: Span::Keys(keys.clone()) };
            let Reply::Records(page) = self.node.transfer(layout, node, read).await else {
                return None;
            };
            keys.retain(|key| page.until.as_ref().is_some_and(|until| key > until));
            let merge = Request::Merge { range, watermark: page.watermark, records: page.records };
            let Reply::Merged { taken, .. } = self.node.call(layout, self.node.me, merge).await
            else {
                return None;
            };
            if taken.contains(&Taken::Rejected) {
                return None;
            }
            self.facts().repaired += taken.len() as u64;
        }
        Some(())
    }
}
