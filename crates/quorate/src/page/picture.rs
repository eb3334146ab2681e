//! The facts that the page shows, as plain data, and how a node gathers them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_agent::cluster_status::ClusterStatus;
use quorate_agent::node::wall_millis;
use quorate_agent::slots::SlotsReport;
use quorate_core::NodeId;
use quorate_core::document::Document;
use quorate_core::drill::{Record, Running};
use quorate_core::lag::Point;
use quorate_core::state::{Event, State};
use quorate_gateway::{Latency, Metrics};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::limits::{
    CHART_POINTS_MAX, DRILLS_SHOWN_MAX, EVENTS_SHOWN_MAX, METER_WAIT, POOLS_SHOWN_MAX,
    REVIEW_EVERY, REVIEW_WAIT, SLOTS_EVERY, SLOTS_WAIT,
};
use super::trend::Tick;
use crate::api::{self, Api};
use crate::review::Item;

/// Everything that the page shows, except the charts of replication lag.
#[derive(Debug, Clone)]
pub struct Picture {
    /// The cluster as this node sees it.
    pub status: ClusterStatus,
    /// The cluster document.
    pub document: Document,
    /// Events, newest first.
    pub events: Vec<Event>,
    /// The running drill.
    pub running: Option<Running>,
    /// Past drills, newest first.
    pub drills: Vec<Record>,
    /// The result of `quorate review`, at most [`REVIEW_EVERY`] old.
    pub review: Vec<Item>,
    /// The writer's slots. `None` if its node did not answer in time.
    pub slots: Option<SlotsReport>,
    /// Statistics of this node's gateway. `None` if the gateway did not answer in time.
    pub traffic: Option<Traffic>,
    /// Quorum tables, if the cluster uses them.
    pub tables: Option<quorate_tables::status::Status>,
}

/// Statistics of a gateway since it started. `/api/pools` omits the skipped fields: `/metrics` has
/// them.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Traffic {
    /// Connected clients.
    pub clients: usize,
    /// Pools of server connections, the busiest first.
    pub pools: Vec<PoolLine>,
    /// Where transactions ran, the most frequent first.
    #[serde(skip)]
    pub routes: Vec<RouteLine>,
    /// Number of pools beyond those in `pools`.
    pub more: usize,
    /// The last half hour, oldest first.
    #[serde(skip)]
    pub trend: Vec<Tick>,
}

/// A pool: the connections of one database and role to one server.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolLine {
    /// The database.
    pub database: String,
    /// The role.
    pub user: String,
    /// The server's node.
    pub node: String,
    /// Connections in use.
    pub busy: u64,
    /// All connections.
    pub open: u64,
    /// The most connections that the pool may have.
    pub size: u64,
    /// Clients that wait for a connection.
    pub waiting: u64,
    /// The 99th percentile of the time that clients waited, in microseconds.
    pub queue_p99_us: u64,
}

/// Transactions that ran on the writer for the same reason, or on replicas.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RouteLine {
    /// `writer` or `replica`.
    pub part: &'static str,
    /// Why the gateway chose the writer, as a metric label. Empty for replicas.
    pub because: &'static str,
    /// Number of transactions.
    pub count: u64,
    /// Median duration, in microseconds.
    pub p50_us: u64,
    /// 99th percentile of the duration.
    pub p99_us: u64,
    /// Longest duration.
    pub max_us: u64,
}

/// The period that the charts of replication lag cover.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Period {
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
    pub const ALL: [Self; 3] = [Self::Minutes, Self::Day, Self::Month];

    /// Its name in the page's address.
    pub fn word(self) -> &'static str {
        match self {
            Self::Minutes => "minutes",
            Self::Day => "day",
            Self::Month => "month",
        }
    }

    /// The period of this name, or ten minutes if there is none.
    pub fn from_word(word: &str) -> Self {
        Self::ALL.into_iter().find(|period| period.word() == word).unwrap_or_default()
    }

    /// Its duration.
    pub fn length(self) -> Duration {
        match self {
            Self::Minutes => Duration::from_secs(600),
            Self::Day => Duration::from_secs(24 * 3600),
            Self::Month => Duration::from_secs(30 * 24 * 3600),
        }
    }
}

/// Where the page gets its facts: from a running node, or from a simulated cluster in tests.
pub trait Source: Clone + Send + Sync + 'static {
    /// Gathers everything except the lag history.
    fn picture(&self) -> impl Future<Output = Picture> + Send;

    /// The recorded replication lag of each standby.
    fn lags(&self, period: Period) -> LagHistory;

    /// The replicated state: each change makes the page render at once.
    fn state_changes(&self) -> watch::Receiver<Arc<State>>;
}

/// The replication lag of each standby over time, oldest point first.
pub type LagHistory = BTreeMap<NodeId, Vec<Point>>;

impl Source for Api {
    async fn picture(&self) -> Picture {
        let meter = tokio::time::timeout(METER_WAIT, self.meter.read());
        let checks = async { Some(api::checklist(self).await) };
        let slots = async { api::slots::of_writer(self).await.ok() };
        let (metrics, review, slots) = tokio::join!(
            meter,
            self.live.review.get(REVIEW_EVERY, REVIEW_WAIT, checks),
            self.live.slots.get(SLOTS_EVERY, SLOTS_WAIT, slots),
        );
        // Read last, to include changes made during the requests above.
        let state = self.node.parts.consensus.state();
        let document = state.document();
        Picture {
            status: self.node.status(),
            traffic: metrics.ok().map(|m| traffic(&m, &document, self.live.trend.ticks())),
            review: review.unwrap_or_default(),
            slots,
            tables: self.tables.status(),
            document,
            events: state.events.iter().rev().take(EVENTS_SHOWN_MAX).cloned().collect(),
            running: state.drill.clone(),
            drills: state.drills.iter().rev().take(DRILLS_SHOWN_MAX).cloned().collect(),
        }
    }

    fn lags(&self, period: Period) -> LagHistory {
        let from = wall_millis().saturating_sub(period.length().as_millis() as u64);
        let state = self.node.parts.consensus.state();
        let points = |n| (n, self.node.lags.history(n, from, CHART_POINTS_MAX));
        state.data_nodes().map(points).filter(|(_, points)| !points.is_empty()).collect()
    }

    fn state_changes(&self) -> watch::Receiver<Arc<State>> {
        self.node.parts.consensus.watch()
    }
}

/// Sums up a gateway's metrics for the page. `trend` is passed through.
pub fn traffic(metrics: &Metrics, document: &Document, trend: Vec<Tick>) -> Traffic {
    let mut pools: Vec<PoolLine> = Vec::new();
    let mut times: BTreeMap<(&'static str, &'static str), Latency> = BTreeMap::new();
    for account in &metrics.accounts {
        let (database, user) = (&account.database, &account.user);
        let size = document.gateway.pool_for(database, user).spec.size;
        pools.extend(account.pools.iter().map(|(node, pool)| PoolLine {
            database: database.clone(),
            user: user.clone(),
            node: node.to_string(),
            busy: pool.busy(),
            open: pool.open,
            size: u64::from(size),
            waiting: pool.waiting,
            queue_p99_us: pool.queue.quantile_us(0.99),
        }));
        for route in account.routes.iter().filter(|r| r.transaction.count() > 0) {
            times.entry((route.part, route.because)).or_default().add(&route.transaction);
        }
    }
    let mut routes: Vec<RouteLine> = times
        .into_iter()
        .map(|((part, because), times)| RouteLine {
            part,
            because,
            count: times.count(),
            p50_us: times.quantile_us(0.5),
            p99_us: times.quantile_us(0.99),
            max_us: times.max_us(),
        })
        .collect();
    pools.sort_by_key(|p| Reverse((p.waiting, p.busy, p.open)));
    routes.sort_by_key(|r| Reverse(r.count));
    let more = pools.len().saturating_sub(POOLS_SHOWN_MAX);
    pools.truncate(POOLS_SHOWN_MAX);
    Traffic { clients: metrics.clients, pools, routes, more, trend }
}
