//! Change streams. The crate `quorate_streams` makes the events, and this module carries them.

mod admin;
mod consumers;
mod forward;
mod page;
mod secrets;
mod webhook;

use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use quorate_agent::Agent;
use quorate_api::status::ClusterStatus;
use quorate_api::streams::{StreamReport, StreamState};
use quorate_core::document::Document;
use quorate_core::finding::Finding;
use quorate_streams::{Error, Feeds};

use super::{REPORT_EVERY, REPORT_WAIT};
use crate::context::{Api, Panel, Routes, Subsystem};
use crate::exposition::{Out, flag, gauge, seconds};
use crate::latest::Latest;
use crate::web::problem::{Problem, refused};

const AREA: &str = "streams";

type Figure = fn(&StreamReport) -> Option<f64>;

const METRICS: [(&str, &str, Figure); 6] = [
    ("quorate_stream_lag_bytes", "WAL that a stream's consumer has not confirmed.", |it| {
        it.lag_bytes.map(|n| n as f64)
    }),
    (
        "quorate_stream_lag_seconds",
        "Age of the oldest WAL that a stream's consumer has not confirmed.",
        |it| it.lag_ms.map(seconds),
    ),
    ("quorate_stream_connected", "1 while a consumer reads the stream.", |it| {
        Some(flag(matches!(it.state, StreamState::Snapshot | StreamState::Streaming)))
    }),
    ("quorate_stream_gap", "1 if the stream has lost changes.", |it| Some(flag(it.gap.is_some()))),
    ("quorate_stream_ready_standbys", "Standbys on which the stream would continue.", |it| {
        Some(it.continues_on.len() as f64)
    }),
    ("quorate_stream_parked_events", "Events that the stream's webhook has rejected.", |it| {
        Some(it.parked as f64)
    }),
];

pub(super) struct ChangeStreams {
    feeds: Arc<Feeds>,
    /// The writer's last reports.
    shown: Latest<Vec<StreamReport>>,
}

impl ChangeStreams {
    pub(super) fn new(agent: &Agent) -> Self {
        Self {
            feeds: Feeds::new(Arc::clone(&agent.node), Arc::clone(&agent.slots)),
            shown: Latest::default(),
        }
    }
}

impl Subsystem for ChangeStreams {
    fn start(self: Arc<Self>) {
        quorate_tasks::spawn("streams", Arc::clone(&self.feeds).run(webhook::deliver));
    }

    fn routes() -> Routes {
        admin::routes().undescribed(consumers::routes())
    }

    /// The findings about slots cover lag and budget.
    fn findings(&self) -> Vec<Finding> {
        self.feeds.reports().iter().flat_map(findings).collect()
    }

    fn metrics(&self, _: &ClusterStatus, out: &mut Out<'_>) -> fmt::Result {
        let reports = self.feeds.reports();
        for (name, help, figure) in METRICS.into_iter().filter(|_| !reports.is_empty()) {
            let series = reports
                .iter()
                .filter_map(|it| Some((vec![("stream", it.name.as_str())], figure(it)?)));
            out.all(&gauge(name, help), series)?;
        }
        Ok(())
    }

    fn panel<'a>(&'a self, api: &'a Api, _: &'a ClusterStatus) -> BoxFuture<'a, Option<Panel>> {
        Box::pin(async {
            if api.node.parts.consensus.state().streams.is_empty() {
                return None;
            }
            let api = api.clone();
            let ask = async move { admin::all(api, ()).await.ok() };
            Some(page::panel(
                &self.shown.get(REPORT_EVERY, REPORT_WAIT, ask).await.unwrap_or_default(),
            ))
        })
    }

    fn check_document<'a>(
        &'a self,
        api: &'a Api,
        _: &'a Document,
        after: &'a Document,
    ) -> BoxFuture<'a, Result<Vec<String>, Problem>> {
        let checked = api.node.parts.consensus.state().check_stream_slots(after);
        Box::pin(async { checked.map(|()| Vec::new()).map_err(refused) })
    }
}

/// Consumers may connect to a follower's nodes, which pass their requests on.
pub(super) fn routes_of_partners() -> Routes {
    Routes::default().undescribed(consumers::routes())
}

fn findings(report: &StreamReport) -> Vec<Finding> {
    let StreamReport { name, owner, parked, .. } = report;
    let new = |id, what: String| {
        Finding::new(AREA, id, format!("stream {name} ({owner}) {what}")).about(name)
    };
    let gap = report.gap.as_ref().map(|gap| {
        new("stream-gap", format!("has a gap: {}", gap.reason))
            .remedy(format!("Run `quorate stream reset {name}`, and let the consumer begin again"))
            .critical()
    });
    let stuck = report.problem.as_ref().map(|problem| {
        new("stream-stuck", format!("is stuck: {problem}"))
            .remedy("Act soon, because the stream keeps its WAL meanwhile")
    });
    let missing = report.missing.split_first().map(|(table, others)| {
        let finding = new("stream-table-missing", format!("lacks the changes of {table}"));
        match others.len() {
            0 => finding,
            more => finding.remedy(format!("`quorate stream list` names {more} more")),
        }
    });
    let parked = (*parked > 0).then(|| {
        new("stream-parked", format!("has parked events that its webhook rejected: {parked}"))
            .remedy(format!("See `quorate stream parked {name}`"))
    });
    [gap, stuck, missing, parked].into_iter().flatten().collect()
}

/// The feeds of this node.
fn feeds(api: &Api) -> Result<&Feeds, Error> {
    api.subsystem::<ChangeStreams>().map(|it| &*it.feeds).map_err(|it| Error::Unavailable(it.1))
}
