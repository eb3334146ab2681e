//! Reads of an index: collect entries from R copies of each partition, then read their items.
//!
//! An entry only nominates an item, because its copy may be behind. The item's quorum read decides
//! whether and where it appears. So a deleted or changed item never appears in its former place.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::try_join_all;
use quorate_core::tables::{Range, Table};
use quorate_dynamodb::{Error, Item, Kind, Schema};
use tokio::time::Instant;

use super::{Coordinator, damaged};
use crate::limits;
use crate::message::{Reply, Request, Span};
use crate::model::{Entry, IndexId, Key, Record, Window, covers};

/// The parts of an index's read that stay the same from page to page.
pub(crate) struct Lookup<'a> {
    pub(crate) table: &'a Table,
    pub(crate) index: IndexId,
    pub(crate) schema: &'a Schema,
    /// The range that holds all wanted items, if one does.
    pub(crate) only: Option<Range>,
    /// Entries to ask each node for.
    pub(crate) limit: usize,
}

impl Coordinator {
    /// The first items of a window in its order, and the rest of the window if it may have more.
    pub(crate) async fn read_index(
        self: &Arc<Self>,
        lookup: &Lookup<'_>,
        window: Window,
    ) -> Result<(Vec<Item>, Option<Window>), Error> {
        let (entries, until) = self.entries(lookup, &window).await?;
        let (covered, rest) = until.map(|until| window.split(&until)).unzip();
        let covered = covered.unwrap_or(window);
        let keys: BTreeSet<Key> =
            entries.iter().filter(|e| covered.contains(e)).map(Entry::key).collect();
        let keys = Vec::from_iter(keys);
        let by_range = keys.chunk_by(|a, b| a.range() == b.range());
        let reads: Vec<_> =
            by_range.map(|keys| self.read_keys(lookup.table, keys.to_vec())).collect();
        let mut found = BTreeMap::new();
        for (key, record) in try_join_all(reads).await?.into_iter().flatten() {
            if let Some(item) = record.item().map_err(damaged)?
                && let Some(entry) = Entry::of(lookup.schema, &item, &key)
                && covered.contains(&entry)
            {
                found.insert(entry, item);
            }
        }
        let items = found.into_values();
        Ok((if covered.reverse { items.rev().collect() } else { items.collect() }, rest))
    }

    /// The entries of enough nodes, and the last entry that all cover if any answer was truncated.
    async fn entries(
        &self,
        lookup: &Lookup<'_>,
        window: &Window,
    ) -> Result<(Vec<Entry>, Option<Entry>), Error> {
        let Lookup { table, index, only, limit, .. } = *lookup;
        let deadline = Instant::now() + limits::REQUEST_WITHIN;
        loop {
            let state = self.state();
            let layout = &state.tables.layout;
            let nodes: Vec<_> = match only {
                Some(range) => layout.nodes(range).collect(),
                None => state.data_nodes().collect(),
            };
            let request = Request::Entries { index, window: window.clone(), limit };
            let mut calls = self.send(layout, nodes, request, deadline);
            let (mut answered, mut all, mut cuts) = (Vec::new(), Vec::new(), BTreeSet::new());
            let asked = calls.until(|node, reply| {
                let Reply::Entries { entries, until } = reply else { return false };
                answered.push(node);
                all.extend(entries);
                cuts.extend(until);
                covers(layout, table, only, &answered)
            });
            match asked.await {
                Ok(()) if window.reverse => return Ok((all, cuts.pop_last())),
                Ok(()) => return Ok((all, cuts.pop_first())),
                Err(miss) if self.recovers(miss, deadline).await => {}
                Err(_) => return Err(too_few(table)),
            }
        }
    }

    /// Reads ascending keys of one range, however large their items are.
    async fn read_keys(
        self: &Arc<Self>,
        table: &Table,
        mut keys: Vec<Key>,
    ) -> Result<Vec<(Key, Record)>, Error> {
        let mut records = Vec::new();
        while let Some(range) = keys.first().map(Key::range) {
            let page = self.read(table, range, Span::Keys(keys.clone())).await?;
            keys.retain(|key| page.until.as_ref().is_some_and(|until| key > until));
            records.extend(page.records);
        }
        Ok(records)
    }
}

fn too_few(table: &Table) -> Error {
    let message = format!(
        "the index needs {} of each item's {} copies, but too few answered or have built it: try \
         again, and see `quorate tables status`",
        table.r, table.n
    );
    Error::new(Kind::ServiceUnavailable, message)
}
