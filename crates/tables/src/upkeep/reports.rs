//! Nodes exchange reports about themselves, and so also compare their wall clocks.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use quorate_api::tables::{CANNOT_STORE, Progress, Report, Status};
use quorate_core::NodeId;
use quorate_core::because::list;
use quorate_core::tables::Table;
use tokio::time::sleep;

use super::Upkeep;
use crate::limits;
use crate::message::{Reply, Request};
use crate::model::IndexId;

impl Upkeep {
    pub(super) async fn exchange_reports(self: Arc<Self>) {
        loop {
            sleep(limits::UPKEEP_EVERY).await;
            self.collect_reports().await;
        }
    }

    pub(crate) async fn collect_reports(&self) {
        let (state, me) = (self.node.state(), self.node.me);
        let others = state.tables.disks.keys().copied().filter(|node| *node != me);
        let layout = &state.tables.layout;
        let ask = |node| async move { (node, self.node.call(layout, node, Request::Report).await) };
        let mut reports = BTreeMap::new();
        for (node, reply) in join_all(others.map(ask)).await {
            if let Reply::Report(report) = reply {
                reports.insert(node, *report);
            }
        }
        if !reports.is_empty() || state.tables.disks.len() == 1 {
            self.node.replica.store.clock.compare(reports.values().map(|r| r.wall).collect());
        }
        reports.insert(me, self.measure());
        self.facts().reports = reports;
    }

    /// This node's last report, with the current time.
    pub(crate) fn report(&self) -> Report {
        let last = self.facts().reports.get(&self.node.me).cloned();
        Report { wall: self.node.cluster.wall(), ..last.unwrap_or_default() }
    }

    pub(crate) fn status(&self) -> Status {
        let reports = self.facts().reports.clone();
        let state = self.node.state();
        let mut status = Status::new(&state, &reports);
        for (table, shown) in state.tables.tables.values().zip(status.tables.values_mut()) {
            for (index, shown) in table.indexes.values().zip(shown.indexes.values_mut()) {
                let done = self
                    .facts()
                    .backfills
                    .get(&IndexId { table: table.id, index: index.id })
                    .copied();
                shown.backfill = shown.backfill.map(|none| done.unwrap_or(none));
            }
        }
        status
    }

    /// A table's items and bytes, as the nodes have last reported them.
    pub(crate) fn size(&self, table: &Table) -> (u64, u64) {
        let facts = self.facts();
        let stored = facts.reports.values().filter_map(|report| report.stored.get(&table.id));
        let (items, bytes) = stored.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
        let copies = facts.reports.len().clamp(1, table.n.into()) as u64;
        (items / copies, bytes / copies)
    }

    /// The nodes that answer, and whose stores have not failed.
    pub(crate) fn working_nodes(&self) -> Vec<NodeId> {
        let has_failed =
            |r: &Report| r.problem.as_ref().is_some_and(|p| p.starts_with(CANNOT_STORE));
        let facts = self.facts();
        let working = facts.reports.iter().filter(|(_, report)| !has_failed(report));
        working.map(|(node, _)| *node).filter(|node| self.node.is_alive(*node)).collect()
    }

    pub(crate) fn set_port(&self, port: Option<Result<String, String>>) {
        self.facts().port = port;
    }

    pub(crate) fn port(&self) -> Option<Result<String, String>> {
        self.facts().port.clone()
    }

    pub(crate) fn set_obstacle(&self, obstacle: String) {
        self.facts().obstacle = Some(obstacle);
    }

    pub(crate) fn set_damaged_stores(&self, directories: Vec<String>) {
        self.facts().damaged_stores = directories;
    }

    fn measure(&self) -> Report {
        let (state, store) = (self.node.state(), &self.node.replica.store);
        let layout = &state.tables.layout;
        let mut report = Report { wall: self.node.cluster.wall(), ..Report::default() };
        let mut fetched = 0;
        for (range, copy) in &store.copies().ranges {
            let reads = crate::model::is_reader(layout, *range, store.me);
            for (segment, digest) in store.digests().of(copy.since, *range) {
                report.deletes += digest.deletes;
                if reads {
                    let (items, bytes) = report.stored.entry(segment.table).or_default();
                    (*items, *bytes) = (*items + digest.items, *bytes + digest.bytes);
                } else {
                    fetched += digest.bytes;
                }
            }
        }
        report.hints = store.hints().clone();
        let facts = self.facts();
        let is_joining = layout.ranges().any(|range| layout.is_joining(range, store.me));
        let is_lost = |range| layout.readers(range).iter().any(|p| p.node == store.me && p.lost);
        let total = facts.joining_bytes.values().sum();
        report.copying = (is_joining || layout.ranges().any(is_lost))
            .then_some(Progress { bytes: fetched, total });
        (report.to_repair, report.repaired) = (facts.to_repair, facts.repaired);
        report.address = facts.port.clone().and_then(Result::ok);
        let has_room = store.engine.has_room();
        report.problem = match (store.failure(), &facts.obstacle) {
            (Some(error), _) if !has_room => Some(format!(
                "{CANNOT_STORE} ({error}): free up disk space, and the node recovers by itself"
            )),
            (Some(_), Some(obstacle)) => Some(format!("{CANNOT_STORE}: {obstacle}")),
            (Some(error), None) => Some(format!(
                "{CANNOT_STORE} ({error}), and is about to open its store again: check the disk"
            )),
            (None, _) if !has_room => Some(
                "stores no new items, because its disk is almost full: free up space".to_owned(),
            ),
            (None, _) => facts.port.clone().and_then(Result::err),
        };
        // Until the copies are complete, a damaged store may hold the only record of a write.
        if report.problem.is_none() && report.copying.is_none() && !facts.damaged_stores.is_empty()
        {
            report.problem = Some(format!(
                "has replaced a damaged store of quorum tables: check the disk, then remove {}",
                list(&facts.damaged_stores)
            ));
        }
        report
    }
}
