//! Hinted handoff: delivers stored writes to nodes that are back.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use quorate_core::NodeId;
use tokio::time::{Instant, sleep};

use super::Upkeep;
use crate::engine::blocking;
use crate::limits;
use crate::message::{Reply, Request};
use crate::model::Key;
use crate::replica::Hint;

impl Upkeep {
    pub(super) async fn deliver_hints(self: Arc<Self>) {
        let mut searched: BTreeMap<NodeId, Instant> = BTreeMap::new();
        loop {
            sleep(limits::UPKEEP_EVERY).await;
            let nodes: Vec<NodeId> = self.node.replica.store.hints().keys().copied().collect();
            for node in nodes {
                let last = searched.entry(node).or_insert_with(Instant::now);
                let is_due = last.elapsed() > limits::HINT_EXPIRY_EVERY;
                let is_gone = !self.node.state().nodes.contains_key(&node);
                if is_due || is_gone || self.node.is_alive(node) {
                    *last = Instant::now();
                    if let Err(error) = self.hand_over(node).await {
                        self.node.replica.store.fail(&error);
                    }
                }
            }
        }
    }

    /// Sends a node's hints page by page, and removes those that have arrived or are too old.
    async fn hand_over(&self, node: NodeId) -> std::io::Result<()> {
        let replica = &self.node.replica;
        let mut from = Key(Bytes::new());
        loop {
            let page = blocking(|| replica.store.hints_for(node, &from))?;
            let Some((last, _)) = page.last() else { return Ok(()) };
            from = last.successor();
            let ended =
                join_all(page.iter().map(|(key, hint)| self.deliver(node, key, hint))).await;
            if !ended.contains(&true) && self.node.is_alive(node) {
                // The node runs, but its store is not ready.
                return Ok(());
            }
            let removed = replica.run(move |batch| {
                let mut done = page.iter().zip(ended).filter(|(_, has_ended)| *has_ended);
                done.try_for_each(|((key, hint), _)| batch.remove_hint(node, key, hint))
            });
            removed.await?;
        }
    }

    /// Sends a hint, and returns whether the hint can be removed. A hint keeps its version and
    /// watermark, so the copy rejects the hint if a forgotten delete may be newer.
    async fn deliver(&self, node: NodeId, key: &Key, hint: &Hint) -> bool {
        let state = self.node.state();
        let (layout, range) = (&state.tables.layout, key.range());
        let age = self.node.replica.store.clock.wall().saturating_sub(hint.at);
        // If the range has moved, another copy gets the hint, which may be a sloppy write's only
        // record.
        let to =
            layout.nodes(range).min_by_key(|other| (*other != node, !self.node.is_alive(*other)));
        let Some(to) = to.filter(|_| u128::from(age) < limits::HINT_AGE_MAX.as_micros()) else {
            return true;
        };
        let records = vec![(key.clone(), hint.record.clone())];
        let merge = Request::Merge { range, watermark: hint.watermark, records };
        self.node.is_alive(to)
            && matches!(self.node.transfer(layout, to, merge).await, Reply::Merged { .. })
    }
}
