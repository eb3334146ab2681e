//! The facts that the page shows, as plain data, and how a node gathers them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_advisor::review::Item;
use quorate_agent::node::wall_millis;
use quorate_api::clients::{ClientsQuery, ClientsReport};
use quorate_api::queries::{MINUTES_MAX, Window};
use quorate_api::status::ClusterStatus;
use quorate_api::traffic::Traffic;
use quorate_core::NodeId;
use quorate_core::combinations::Operation;
use quorate_core::document::Document;
use quorate_core::drill::{Record, Running};
use quorate_core::lag::Point;
use quorate_core::state::{Event, State};
use tokio::sync::watch;

use super::database::Reports;
use super::limits::{
    CHART_POINTS_MAX, CLIENTS_EVERY, CLIENTS_WAIT, DATABASE_EVERY, DATABASE_WAIT, DRILLS_SHOWN_MAX,
    EVENTS_SHOWN_MAX, METER_WAIT, REVIEW_EVERY, REVIEW_WAIT,
};
use super::live::Live;
use crate::context::{Api, Panel};
use crate::routes::clients;
use crate::routes::cluster::checklist;
use crate::subsystems::database;
use crate::traffic::traffic;

/// Everything that the page shows, except the charts of replication lag.
#[derive(Debug, Clone)]
pub(crate) struct Picture {
    /// The cluster as this node sees it.
    pub status: ClusterStatus,
    /// The cluster document.
    pub document: Document,
    /// Events, newest first.
    pub events: Vec<Event>,
    /// What other features mean for a switchover.
    pub switchover_notes: Vec<String>,
    /// The running drill.
    pub running: Option<Running>,
    /// Past drills, newest first.
    pub drills: Vec<Record>,
    /// The result of the last `quorate review`. Empty while there is none.
    pub review: Vec<Item>,
    /// Statistics of this node's gateway. `None` if the gateway did not answer in time.
    pub traffic: Option<Traffic>,
    /// The subsystems that the cluster uses.
    pub panels: Vec<Panel>,
    /// The clients of all gateways, only for their own view.
    pub clients: Option<Arc<ClientsReport>>,
    /// The same for the load of all servers.
    pub database: Option<Arc<Reports>>,
}

/// The period that the charts of replication lag cover.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Period {
    /// Ten minutes.
    #[default]
    Minutes,
    /// A day.
    Day,
    /// A month.
    Month,
}

impl Period {
    /// All periods, the shortest first.
    pub(crate) const ALL: [Self; 3] = [Self::Minutes, Self::Day, Self::Month];

    /// Its name in the page's address.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Minutes => "minutes",
            Self::Day => "day",
            Self::Month => "month",
        }
    }

    /// The period of this name, or ten minutes if there is none.
    pub(crate) fn from_word(word: &str) -> Self {
        Self::ALL.into_iter().find(|period| period.word() == word).unwrap_or_default()
    }

    /// Its duration.
    pub(crate) fn length(self) -> Duration {
        match self {
            Self::Minutes => Duration::from_secs(600),
            Self::Day => Duration::from_secs(24 * 3600),
            Self::Month => Duration::from_secs(30 * 24 * 3600),
        }
    }
}

/// Where the page gets its facts: from a running node, or from a simulated cluster in tests.
pub(crate) trait Source: Clone + Send + Sync + 'static {
    /// Gathers everything except the lag history, the clients and the servers' load.
    fn picture(&self) -> impl Future<Output = Picture> + Send;

    /// The clients of all gateways, with their statements.
    fn clients(&self) -> impl Future<Output = Option<Arc<ClientsReport>>> + Send {
        std::future::ready(Some(Arc::default()))
    }

    /// The load of all servers, with their statements.
    fn database(&self) -> impl Future<Output = Option<Arc<Reports>>> + Send {
        std::future::ready(Some(Arc::default()))
    }

    /// The recorded replication lag of each standby.
    fn lags(&self, period: Period) -> LagHistory;

    /// The replicated state: each change makes the page render at once.
    fn state_changes(&self) -> watch::Receiver<Arc<State>>;
}

/// The replication lag of each standby over time, oldest point first.
pub(crate) type LagHistory = BTreeMap<NodeId, Vec<Point>>;

/// A running node as the page's source.
#[derive(Clone)]
pub(super) struct Local {
    pub api: Api,
    pub live: Arc<Live>,
}

impl Source for Local {
    async fn picture(&self) -> Picture {
        let Self { api, live } = self;
        let meter = api.meter.clone();
        let read = async move { meter.read().await.ok().map(Arc::new) };
        let meter = live.metrics.get(Duration::ZERO, METER_WAIT, read);
        let own = api.clone();
        let found = live.searches.get(api);
        let checks = async move { Some(checklist(&own, found).await) };
        let earlier = api.agent.status();
        let panels = async {
            let mut panels = Vec::new();
            for subsystem in api.subsystems.iter() {
                panels.extend(subsystem.panel(api, &earlier).await);
            }
            panels
        };
        let review = live.review.get(REVIEW_EVERY, REVIEW_WAIT, checks);
        let (metrics, review, panels) = tokio::join!(meter, review, panels);
        // Read last, to include changes made during the requests above.
        let state = api.node.parts.consensus.state();
        let document = state.document_copy();
        Picture {
            status: api.agent.status(),
            traffic: metrics.map(|m| traffic(&m, &document, live.trend.ticks())),
            review: review.unwrap_or_default(),
            panels,
            clients: None,
            database: None,
            document,
            events: state.events.iter().rev().take(EVENTS_SHOWN_MAX).cloned().collect(),
            switchover_notes: api.node.check_operation(Operation::Switchover, None).notes,
            running: state.drill.clone(),
            drills: state.drills.iter().rev().take(DRILLS_SHOWN_MAX).cloned().collect(),
        }
    }

    async fn clients(&self) -> Option<Arc<ClientsReport>> {
        let query = ClientsQuery::default();
        let report = Box::pin(async { Some(Arc::new(clients::report(&self.api, &query).await)) });
        self.live.clients.get(CLIENTS_EVERY, CLIENTS_WAIT, report).await
    }

    async fn database(&self) -> Option<Arc<Reports>> {
        let reports = Box::pin(async {
            let window = Window { minutes: MINUTES_MAX, has_texts: true };
            let (load, queries) =
                tokio::join!(database::load(&self.api), database::queries(&self.api, window, None));
            Some(Arc::new(Reports { load, queries }))
        });
        self.live.database.get(DATABASE_EVERY, DATABASE_WAIT, reports).await
    }

    fn lags(&self, period: Period) -> LagHistory {
        let from = wall_millis().saturating_sub(period.length().as_millis() as u64);
        let state = self.api.node.parts.consensus.state();
        let points = |n| (n, self.api.agent.lags.history(n, from, CHART_POINTS_MAX));
        state.data_nodes().map(points).filter(|(_, points)| !points.is_empty()).collect()
    }

    fn state_changes(&self) -> watch::Receiver<Arc<State>> {
        self.api.node.parts.consensus.watch()
    }
}
