//! Nodes exchange reports about themselves, and so also compare their wall clocks.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use tokio::time::sleep;

use super::Upkeep;
use crate::limits;
use crate::message::{Reply, Request};
use crate::status::{Progress, Report, Status};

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
        Status::new(&self.node.state(), &reports)
    }

    pub(crate) fn set_port(&self, port: Option<Result<String, String>>) {
        self.facts().port = port;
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
        let total = facts.joining_bytes.values().sum();
        report.copying = is_joining.then_some(Progress { bytes: fetched, total });
        (report.to_repair, report.repaired) = (facts.to_repair, facts.repaired);
        report.address = facts.port.clone().and_then(Result::ok);
        report.problem = match store.failure() {
            Some(error) => {
                Some(format!("cannot store items ({error}): check the disk, then restart Quorate"))
            }
            None if !store.engine.has_room() => Some(
                "stores no new items, because its disk is almost full: free up space".to_owned(),
            ),
            None => facts.port.clone().and_then(Result::err),
        };
        report
    }
}
