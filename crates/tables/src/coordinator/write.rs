//! Writes to `latest` and `keep-all` tables: get a version once, then bring the record to W copies.

use std::sync::Arc;

use bytes::Bytes;
use quorate_core::NodeId;
use quorate_core::tables::{Layout, Range, Table};
use quorate_dynamodb::{Error, Kind};
use tokio::time::Instant;

use super::calls::{Calls, Miss};
use super::{Coordinator, unavailable};
use crate::flaw::{self, Flaw};
use crate::limits;
use crate::message::{Envelope, Reply, Request, Taken};
use crate::model::{Cells, Context, Key, Record, Version, Watermark, has_quorum};
use crate::replica::Hint;

impl Coordinator {
    /// Writes to an item of a `latest` table. Returns the number of hints that counted towards W.
    pub(crate) async fn write(
        self: &Arc<Self>,
        table: &Table,
        key: Key,
        cells: impl FnOnce(Version) -> Cells,
    ) -> Result<usize, Error> {
        let watermark = self.ask_clocks(table, key.range()).await?;
        let record = Record::Cells(cells(self.replica.store.clock.stamp()));
        self.replicate(table, key, record, watermark).await
    }

    /// Raises this node's clock above every confirmed write of a range. For a sloppy table, the
    /// copies that answer are enough, however few.
    pub(super) async fn ask_clocks(&self, table: &Table, range: Range) -> Result<Watermark, Error> {
        let deadline = Instant::now() + limits::REQUEST_WITHIN;
        let mut watermark = Watermark::default();
        loop {
            let state = self.state();
            let layout = &state.tables.layout;
            let request = Request::Clock { ranges: vec![range] };
            let asked = self.gather(layout, (range, table.overlap()), request, deadline, |reply| {
                let Reply::Clock { time, watermarks } = reply else { return None };
                if !flaw::has(Flaw::OwnClock) {
                    self.replica.store.clock.observe(time);
                }
                watermark = watermarks.into_iter().fold(watermark, Watermark::join);
                Some(())
            });
            match asked.await {
                Ok(_) => return Ok(watermark),
                Err(Miss::TooFew | Miss::NotReady) if table.sloppy => return Ok(watermark),
                Err(miss) if self.recovers(miss, deadline).await => {}
                Err(_) => return Err(unavailable(table.overlap(), table.n)),
            }
        }
    }

    /// Writes to an item of a `keep-all` table. One copy, preferably this node, assigns the
    /// version.
    pub(crate) async fn append(
        self: &Arc<Self>,
        table: &Table,
        key: Key,
        context: Context,
        value: Bytes,
    ) -> Result<usize, Error> {
        let (range, deadline) = (key.range(), Instant::now() + limits::REQUEST_WITHIN);
        loop {
            let state = self.state();
            let layout = &state.tables.layout;
            let mut nodes: Vec<NodeId> = layout.nodes(range).collect();
            nodes.sort_by_key(|node| (*node != self.me, !self.is_alive(*node)));
            let mut miss = Miss::TooFew;
            for node in nodes {
                let (context, value) = (context.clone(), value.clone());
                match self
                    .call(layout, node, Request::Append { key: key.clone(), context, value })
                    .await
                {
                    Reply::Records(mut answer) => {
                        let (key, record) = answer.records.pop().ok_or_else(|| unknown(table))?;
                        return self.replicate(table, key, record, answer.watermark).await;
                    }
                    Reply::Crowded => return Err(crowded()),
                    Reply::Outdated(layout) => miss = Miss::Outdated(layout),
                    Reply::NotSent | Reply::NotReady | Reply::Failed => {}
                    _ => return Err(unknown(table)),
                }
            }
            if !self.recovers(miss, deadline).await {
                return Err(unavailable(table.w, table.n));
            }
        }
    }

    /// Brings a record to W copies, and leaves hints for the others. Returns the number of hints
    /// that counted towards W.
    pub(crate) async fn replicate(
        self: &Arc<Self>,
        table: &Table,
        key: Key,
        record: Record,
        watermark: Watermark,
    ) -> Result<usize, Error> {
        let (range, deadline) = (key.range(), Instant::now() + limits::REQUEST_WITHIN);
        let mut request = Request::Merge { range, watermark, records: vec![(key, record)] };
        loop {
            let state = self.state();
            let layout = &state.tables.layout;
            let mut calls = self.send(layout, layout.nodes(range), request, deadline);
            let mut missing: Vec<NodeId> = layout.nodes(range).collect();
            let mut holders = Vec::new();
            let written = calls.until(|node, reply| {
                if let Reply::Merged { taken, .. } = reply {
                    missing.retain(|other| *other != node);
                    holders.extend((taken != [Taken::Rejected]).then_some(node));
                }
                has_quorum(layout, range, &holders, table.w)
            });
            let counts_hints = table.sloppy || flaw::has(Flaw::HintsCount);
            match written.await {
                Ok(()) if missing.is_empty() => return Ok(0),
                Ok(()) => {
                    tokio::spawn(Arc::clone(self).await_rest(calls, missing));
                    return Ok(0);
                }
                Err(Miss::TooFew | Miss::NotReady) if counts_hints => {
                    let hinted = self.leave_hints(&calls.envelope, missing).await;
                    return count_hints(layout, range, table, holders, hinted);
                }
                Err(miss) if self.recovers(miss, deadline).await => {
                    request = calls.envelope.request.clone();
                }
                Err(_) => return Err(unknown(table)),
            }
        }
    }

    async fn await_rest(self: Arc<Self>, mut calls: Calls, mut missing: Vec<NodeId>) {
        while let Some((node, reply)) = calls.next().await {
            missing.retain(|other| *other != node || !matches!(reply, Reply::Merged { .. }));
        }
        if !missing.is_empty() {
            self.leave_hints(&calls.envelope, missing).await;
        }
    }

    /// Returns the nodes whose hints are on disk.
    async fn leave_hints(&self, envelope: &Envelope, nodes: Vec<NodeId>) -> Vec<NodeId> {
        let Request::Merge { watermark, records, .. } = &envelope.request else {
            return Vec::new();
        };
        let Some((key, record)) = records.first().cloned() else { return Vec::new() };
        let hint = Hint { at: self.replica.store.clock.wall(), watermark: *watermark, record };
        let stored = self.replica.run(move |batch| {
            let mut hinted = Vec::new();
            for node in nodes {
                hinted.extend(batch.add_hint(node, &key, hint.clone())?.then_some(node));
            }
            Ok(hinted)
        });
        stored.await.unwrap_or_default()
    }
}

fn count_hints(
    layout: &Layout,
    range: Range,
    table: &Table,
    holders: Vec<NodeId>,
    hinted: Vec<NodeId>,
) -> Result<usize, Error> {
    let hints = usize::from(table.w).saturating_sub(holders.len()).max(1);
    let is_enough = has_quorum(layout, range, &[holders, hinted].concat(), table.w);
    if is_enough { Ok(hints) } else { Err(unknown(table)) }
}

fn unknown(table: &Table) -> Error {
    let message = format!(
        "the write needs {} of the item's {} copies, but too few confirmed it. The write may \
         still take effect: send it again, and see `quorate tables status`",
        table.w, table.n
    );
    Error::new(Kind::InternalServerError, message)
}

fn crowded() -> Error {
    Error::validation(format!(
        "the item has {} siblings. Read the item, merge the siblings, and put the result \
         with its attribute quorate:context",
        limits::SIBLINGS_MAX
    ))
}
