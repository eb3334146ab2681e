//! Counters and latencies of a gateway. Each thread has its own, which are added up on request.

use std::cell::{Cell, OnceCell};
use std::collections::BTreeMap;

use quorate_core::NodeId;

use crate::metrics::latency::{Histogram, Latency};
use crate::metrics::route::{Because, Route};

/// Counters of an account.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// Transactions, or statements outside of one, that were answered.
    pub(crate) transactions: Cell<u64>,
    /// Those of them that replicas answered.
    pub(crate) on_replicas: Cell<u64>,
    /// Requests that were repeated.
    pub(crate) repeated: Cell<u64>,
    /// Statements that a standby rejected and the writer ran.
    pub(crate) refused: Cell<u64>,
    /// Clients that gave up waiting for a server.
    pub(crate) expired: Cell<u64>,
    /// COMMITs whose answer was lost: found committed, found rolled back, unknown.
    pub(crate) fates: [Cell<u64>; 3],
    /// Work that has outlived its server connection.
    pub(crate) carried_reads: Cell<u64>,
    pub(crate) carried_blocks: Cell<u64>,
    pub(crate) carried_writes: Cell<u64>,
    /// Work that has not, by what its client is to learn.
    pub(crate) failed_rolled_back: Cell<u64>,
    pub(crate) failed_unknown: Cell<u64>,
    pub(crate) failed_crash: Cell<u64>,
    pub(crate) failed_unlogged: Cell<u64>,
    /// Transactions that the writer answered, by the reason for choosing it.
    pub(crate) to_writer: [Cell<u64>; Because::ALL.len()],
    /// Server connections that were opened.
    pub(crate) opened: Cell<u64>,
    /// Logins.
    pub(crate) logins: Cell<u64>,
    /// Transactions longer than `slow_ms`.
    pub(crate) slow: Cell<u64>,
    /// Answered queries (simple ones, and groups of messages up to a Sync), and their total
    /// duration in microseconds.
    pub(crate) queries: Cell<u64>,
    pub(crate) query_us: Cell<u64>,
    /// Bytes from clients to servers, and back.
    pub(crate) received: Cell<u64>,
    pub(crate) sent: Cell<u64>,
}

impl Counters {
    /// Counts an answered query.
    pub(crate) fn answered(&self, took_us: u64) {
        count(&self.queries);
        add(&self.query_us, took_us);
    }

    /// Counts a finished transaction: once, for the server that finished it.
    pub(crate) fn served(&self, route: Route) {
        count(&self.transactions);
        match route {
            Route::Replica => count(&self.on_replicas),
            Route::Writer(because) => count(&self.to_writer[because as usize]),
        }
    }

    /// Counts work that has ended with its server connection, by its SQLSTATE.
    pub(crate) fn failed(&self, code: &str) {
        count(match code {
            "40001" => &self.failed_rolled_back,
            "57P02" => &self.failed_crash,
            _ => &self.failed_unknown,
        });
    }

    /// All counters by name, except those by reason.
    pub(crate) fn named(&self) -> [(&'static str, u64); 22] {
        [
            ("transactions", self.transactions.get()),
            ("on_replicas", self.on_replicas.get()),
            ("repeated", self.repeated.get()),
            ("refused_by_replica", self.refused.get()),
            ("expired", self.expired.get()),
            ("commits_found_done", self.fates[0].get()),
            ("commits_found_undone", self.fates[1].get()),
            ("commits_unknown", self.fates[2].get()),
            ("carried_reads", self.carried_reads.get()),
            ("carried_blocks", self.carried_blocks.get()),
            ("carried_writes", self.carried_writes.get()),
            ("failed_rolled_back", self.failed_rolled_back.get()),
            ("failed_unknown", self.failed_unknown.get()),
            ("failed_crash", self.failed_crash.get()),
            ("failed_unlogged", self.failed_unlogged.get()),
            ("opened", self.opened.get()),
            ("logins", self.logins.get()),
            ("slow", self.slow.get()),
            ("queries", self.queries.get()),
            ("query_microseconds", self.query_us.get()),
            ("received_bytes", self.received.get()),
            ("sent_bytes", self.sent.get()),
        ]
    }
}

/// Adds one.
pub(crate) fn count(counter: &Cell<u64>) {
    add(counter, 1);
}

/// Adds `n`.
pub(crate) fn add(counter: &Cell<u64>, n: u64) {
    counter.set(counter.get() + n);
}

/// How long transactions of an account took, by route.
#[derive(Debug, Default)]
pub(crate) struct Times([OnceCell<Box<RouteTimes>>; Because::ALL.len() + 1]);

/// How long transactions of a route took.
#[derive(Debug, Default)]
pub(crate) struct RouteTimes {
    /// From the first request to the last answer.
    pub(crate) transaction: Histogram,
    /// From the first request to the first byte of the answer.
    pub(crate) first_byte: Histogram,
}

impl Times {
    pub(crate) fn of(&self, route: Route) -> &RouteTimes {
        self.0[route.index()].get_or_init(Box::default)
    }

    /// The times of all routes.
    pub(crate) fn read(&self) -> Vec<RouteMetrics> {
        let routes = Route::all().map(|route| {
            let (part, because) = route.labels();
            let mut metrics = RouteMetrics { part, because, ..RouteMetrics::default() };
            if let Some(times) = self.0[route.index()].get() {
                times.transaction.add_to(&mut metrics.transaction);
                times.first_byte.add_to(&mut metrics.first_byte);
            }
            metrics
        });
        routes.collect()
    }
}

/// The database and the role under which accounts are summed up.
pub(crate) const OTHERS: &str = "(others)";

/// A gateway's counters and timings since it started.
#[derive(Debug, Clone, Default)]
pub struct Metrics {
    /// Clients that are connected.
    pub clients: usize,
    /// By database and role, in their order.
    pub accounts: Vec<AccountMetrics>,
    /// Counters of roles that were not used for a long time, by database.
    pub gone: Vec<AccountMetrics>,
    /// The sum of those that had no series of their own.
    pub unlisted: Option<AccountMetrics>,
}

/// The counters and timings of one role in one database.
#[derive(Debug, Clone, Default)]
pub struct AccountMetrics {
    /// The database; `replication` for physical replication.
    pub database: String,
    /// The role.
    pub user: String,
    /// Counters by name; each exists from the beginning.
    pub counters: BTreeMap<&'static str, u64>,
    /// Transactions that the writer answered, by reason; each reason exists from the beginning.
    pub to_writer: BTreeMap<&'static str, u64>,
    /// Pinned clients, by reason; each reason exists from the beginning.
    pub pinned: BTreeMap<&'static str, u64>,
    /// Whether `PAUSE` holds its transactions.
    pub paused: bool,
    /// Whether it came too late to get series of its own.
    pub is_unlisted: bool,
    /// Clients that are connected.
    pub clients: u64,
    /// Connected clients that wait for a server connection.
    pub waiting: u64,
    /// How long transactions took, for each route.
    pub routes: Vec<RouteMetrics>,
    /// Connections to each server, by node.
    pub pools: BTreeMap<NodeId, PoolMetrics>,
}

/// How long transactions of a route took.
#[derive(Debug, Clone, Default)]
pub struct RouteMetrics {
    /// `writer` or `replica`.
    pub part: &'static str,
    /// Why the writer answered; empty for replicas.
    pub because: &'static str,
    /// From the first request to the last answer.
    pub transaction: Latency,
    /// From the first request to the first byte of the answer.
    pub first_byte: Latency,
}

/// Connections of an account to one server.
#[derive(Debug, Clone, Default)]
pub struct PoolMetrics {
    /// Idle connections.
    pub idle: u64,
    /// All connections, including those being opened.
    pub open: u64,
    /// Those that pinned clients keep, and that do not count against `size`.
    pub pinned: u64,
    /// Clients that wait for one.
    pub waiting: u64,
    /// How long the first of them has waited, in milliseconds.
    pub waits_ms: u64,
    /// How many connections may exist.
    pub size: u64,
    /// How long clients waited for a connection; most do not wait.
    pub queue: Latency,
}

impl PoolMetrics {
    /// Connections in use or being opened.
    pub fn busy(&self) -> u64 {
        self.open.saturating_sub(self.idle)
    }
}

impl Metrics {
    /// The accounts that have series of their own, and then the sum of all others.
    pub fn bounded(&self) -> Vec<AccountMetrics> {
        let mut others = self.unlisted.clone();
        let (unlisted, listed): (Vec<_>, Vec<_>) =
            self.accounts.iter().partition(|it| it.is_unlisted);
        unlisted.into_iter().for_each(|account| account.add_to_others(&mut others));
        listed.into_iter().cloned().chain(others).collect()
    }

    /// Adds the counters of one thread, or of several.
    pub(crate) fn add(&mut self, more: Vec<AccountMetrics>) {
        for account in more {
            let name = |a: &AccountMetrics| (a.database.clone(), a.user.clone());
            match self.accounts.binary_search_by_key(&name(&account), name) {
                Ok(at) => self.accounts[at].add(account),
                Err(at) => self.accounts.insert(at, account),
            }
        }
    }
}

impl AccountMetrics {
    pub(crate) fn add_to_others(&self, others: &mut Option<Self>) {
        match others {
            Some(others) => others.add(self.clone()),
            None => {
                *others =
                    Some(Self { database: OTHERS.into(), user: OTHERS.into(), ..self.clone() })
            }
        }
    }

    pub(crate) fn add(&mut self, other: AccountMetrics) {
        let sum = |all: &mut BTreeMap<&'static str, u64>, more: BTreeMap<&'static str, u64>| {
            more.into_iter().for_each(|(name, n)| *all.entry(name).or_default() += n);
        };
        sum(&mut self.counters, other.counters);
        sum(&mut self.to_writer, other.to_writer);
        sum(&mut self.pinned, other.pinned);
        self.paused |= other.paused;
        self.clients += other.clients;
        self.waiting += other.waiting;
        for (route, more) in self.routes.iter_mut().zip(&other.routes) {
            route.transaction.add(&more.transaction);
            route.first_byte.add(&more.first_byte);
        }
        for (node, more) in other.pools {
            let pool = self.pools.entry(node).or_default();
            pool.idle += more.idle;
            pool.open += more.open;
            pool.pinned += more.pinned;
            pool.waiting += more.waiting;
            pool.waits_ms = pool.waits_ms.max(more.waits_ms);
            pool.size += more.size;
            pool.queue.add(&more.queue);
        }
    }

    /// Rows of `SHOW COUNTERS`.
    pub(crate) fn counter_rows(&self) -> Vec<Vec<String>> {
        let row = |name: String, n: &u64| {
            vec![self.database.clone(), self.user.clone(), name, n.to_string()]
        };
        let counters = self.counters.iter().map(|(name, n)| row((*name).to_owned(), n));
        let with = |prefix: &'static str, of: &BTreeMap<&'static str, u64>| {
            let rows = of.iter().map(|(name, n)| row(format!("{prefix}.{name}"), n));
            rows.collect::<Vec<_>>()
        };
        counters
            .chain(with("to_writer", &self.to_writer))
            .chain(with("pinned", &self.pinned))
            .collect()
    }

    /// Rows of `SHOW LATENCY`, without latencies that never occurred.
    pub(crate) fn latency_rows(&self) -> Vec<Vec<String>> {
        let row = |route: &str, what: &str, latency: &Latency| {
            let mut row = vec![self.database.clone(), self.user.clone()];
            row.extend([route.to_owned(), what.to_owned(), latency.count().to_string()]);
            let times = [0.5, 0.95, 0.99].map(|part| latency.quantile_us(part));
            let times = times.into_iter().chain([latency.max_us()]);
            row.extend(times.map(|us| format!("{:.3}", us as f64 / 1000.0)));
            (latency.count() > 0).then_some(row)
        };
        let mut rows = Vec::new();
        for route in &self.routes {
            let name = format!("{} {}", route.part, route.because);
            rows.extend(row(name.trim_end(), "transaction", &route.transaction));
            rows.extend(row(name.trim_end(), "first_byte", &route.first_byte));
        }
        for (node, pool) in &self.pools {
            rows.extend(row(&node.to_string(), "queue", &pool.queue));
        }
        rows
    }
}
