//! Reads: merge the answers of R copies, and bring the result to W copies before returning it.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::try_join_all;
use quorate_core::NodeId;
use quorate_core::tables::{Layout, Range, Table, TableKind};
use quorate_dynamodb::Error;
use tokio::time::Instant;

use super::calls::Miss;
use super::{Coordinator, unavailable};
use crate::flaw::{self, Flaw};
use crate::limits;
use crate::message::{Change, Records, Reply, Request, Span, Taken};
use crate::model::{Key, Record, Register, Watermark, encode, has_quorum};

/// Merged records, each with the nodes that hold exactly that record.
type Merged = BTreeMap<Key, (Record, Vec<NodeId>)>;

impl Coordinator {
    /// Reads one item with the table's R.
    pub(crate) async fn get(
        self: &Arc<Self>,
        table: &Table,
        key: Key,
    ) -> Result<Option<Record>, Error> {
        let mut page = self.read(table, key.range(), Span::Keys(vec![key])).await?;
        Ok(page.records.pop().map(|(_, record)| record))
    }

    /// Reads records with the table's R. The result includes deleted items.
    pub(crate) async fn read(
        self: &Arc<Self>,
        table: &Table,
        range: Range,
        span: Span,
    ) -> Result<Records, Error> {
        let deadline = Instant::now() + limits::REQUEST_WITHIN;
        let reverse = matches!(span, Span::Between { reverse: true, .. });
        let is_quorum = table.r + table.w > table.n;
        let mut watermark = Watermark::default();
        let mut needed;
        loop {
            let state = self.state();
            let layout = &state.tables.layout;
            let attempt = async {
                let answers = self.ask(layout, table, range, &span, &mut watermark, deadline).await;
                let (mut merged, until) = merge(answers.map_err(|miss| (miss, table.r))?, reverse);
                if is_quorum && table.kind != TableKind::Conditional {
                    let repaired =
                        self.repair(layout, range, table.w, &mut merged, watermark, deadline);
                    repaired.await.map_err(|miss| (miss, table.w))?;
                }
                Ok((merged, until))
            };
            let miss;
            (miss, needed) = match attempt.await {
                Ok((merged, until)) => {
                    let mut records = self.settle(layout, table, merged).await?;
                    if reverse {
                        records.reverse();
                    }
                    return Ok(Records { records, until, watermark });
                }
                Err(failure) => failure,
            };
            if !self.recovers(miss, deadline).await {
                return Err(unavailable(needed, table.n));
            }
        }
    }

    /// Brings the agreed state of a `conditional` item to the table's W copies. Returns whether
    /// they hold it.
    pub(crate) async fn spread(self: &Arc<Self>, table: &Table, key: Key) -> bool {
        // Registers merge like all records, so the read repair of a plain table does this.
        let plain = Table { kind: TableKind::Latest, r: table.majority(), ..table.clone() };
        self.get(&plain, key).await.is_ok()
    }

    /// Brings records of one range to W copies, for a table that has no deletes to forget.
    pub(crate) async fn load(&self, table: &Table, records: &[(Key, Record)]) -> Result<(), Error> {
        let Some(range) = records.first().map(|(key, _)| key.range()) else { return Ok(()) };
        let watermark = self.ask_clocks(table, range).await?;
        let mut merged = records.iter().cloned().map(|(key, r)| (key, (r, Vec::new()))).collect();
        let (state, deadline) = (self.state(), Instant::now() + limits::REQUEST_WITHIN);
        let stored =
            self.repair(&state.tables.layout, range, table.w, &mut merged, watermark, deadline);
        stored.await.map_err(|_| unavailable(table.w, table.n))
    }

    /// Collects R answers of the same watermark round. An answer of a lower round may hold a value
    /// whose delete the other copies have forgotten.
    async fn ask(
        &self,
        layout: &Layout,
        table: &Table,
        range: Range,
        span: &Span,
        watermark: &mut Watermark,
        deadline: Instant,
    ) -> Result<Vec<(NodeId, Records)>, Miss> {
        let request = Request::Read { range, watermark: *watermark, span: span.clone() };
        let round = watermark.round;
        let asked = self.gather(layout, (range, table.r), request, deadline, |reply| match reply {
            // A copy whose disk has failed cannot raise its watermark to a higher round.
            Reply::Records(answer) if answer.watermark.round >= round => Some(answer),
            _ => None,
        });
        let answers = asked.await?;
        *watermark = answers.iter().fold(*watermark, |all, (_, one)| all.join(one.watermark));
        let is_lower = answers.iter().any(|(_, one)| one.watermark.round < watermark.round);
        if is_lower && !flaw::has(Flaw::BelieveLowerRound) { Err(Miss::Again) } else { Ok(answers) }
    }

    /// Brings each record to W copies, so that no later read returns an older one.
    async fn repair(
        &self,
        layout: &Layout,
        range: Range,
        w: u8,
        merged: &mut Merged,
        watermark: Watermark,
        deadline: Instant,
    ) -> Result<(), Miss> {
        let is_safe = |holders: &[NodeId]| has_quorum(layout, range, holders, w);
        let mut stale: Vec<_> = merged.iter_mut().filter(|(_, (_, by))| !is_safe(by)).collect();
        if stale.is_empty() || flaw::has(Flaw::NoReadRepair) {
            return Ok(());
        }
        let lacks = |node: &NodeId| stale.iter().any(|(_, (_, by))| !by.contains(node));
        let records = stale.iter().map(|(key, (record, _))| ((*key).clone(), record.clone()));
        let request = Request::Merge { range, watermark, records: records.collect() };
        let mut calls = self.send(layout, layout.nodes(range).filter(lacks), request, deadline);
        let mut is_rejected = false;
        let repaired = calls.until(|node, reply| {
            let Reply::Merged { taken, .. } = reply else { return false };
            is_rejected = taken.contains(&Taken::Rejected);
            stale.iter_mut().for_each(|(_, (_, holders))| holders.push(node));
            is_rejected || stale.iter().all(|(_, (_, holders))| is_safe(holders))
        });
        repaired.await?;
        if is_rejected { Err(Miss::Again) } else { Ok(()) }
    }

    /// Runs Paxos for each `conditional` item unless the answers show that a majority has agreed.
    async fn settle(
        self: &Arc<Self>,
        layout: &Layout,
        table: &Table,
        merged: Merged,
    ) -> Result<Vec<(Key, Record)>, Error> {
        if table.kind != TableKind::Conditional || table.r < table.majority() {
            return Ok(merged.into_iter().map(|(key, (record, _))| (key, record)).collect());
        }
        let settled = merged.into_iter().map(|(key, (record, holders))| async move {
            let is_agreed = matches!(&record, Record::Register(r) if r.is_settled())
                && has_quorum(layout, key.range(), &holders, table.majority());
            if is_agreed {
                return Ok((key, record));
            }
            let value = self.change(&key, Change::Read).await?.old.as_ref().map(encode);
            Ok((key, Record::Register(Register { value, ..Register::default() })))
        });
        try_join_all(settled).await
    }
}

/// Merges answers up to the last key that all of them cover. Also returns that key if any answer
/// was truncated.
fn merge(answers: Vec<(NodeId, Records)>, reverse: bool) -> (Merged, Option<Key>) {
    let cuts = answers.iter().filter_map(|(_, answer)| answer.until.clone());
    let until = if reverse { cuts.max() } else { cuts.min() };
    let is_covered =
        |key: &Key| until.as_ref().is_none_or(|u| if reverse { key >= u } else { key <= u });
    let mut merged = Merged::new();
    for (node, answer) in answers {
        for (key, record) in answer.records.into_iter().filter(|(key, _)| is_covered(key)) {
            let Some((held, holders)) = merged.get_mut(&key) else {
                merged.insert(key, (record, vec![node]));
                continue;
            };
            if *held != record {
                let before = held.clone();
                held.merge(&record);
                holders.retain(|_| *held == before);
            }
            holders.extend((*held == record).then_some(node));
        }
    }
    (merged, until)
}
