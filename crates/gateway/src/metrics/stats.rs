//! The sums and averages of `SHOW STATS`, under PgBouncer's names.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use crate::metrics::counters::{AccountMetrics, Metrics};
use crate::metrics::latency::Latency;

/// A sum, and its average over the last period.
struct Stat {
    /// PgBouncer's names of the sum in `SHOW STATS` and in `SHOW STATS_TOTALS`.
    total: &'static str,
    sum: &'static str,
    /// PgBouncer's name of the average.
    average: &'static str,
    /// The sum that the average is divided by: an index into [`STATS`], or `None` for an average
    /// per second.
    each: Option<usize>,
    of: fn(&AccountMetrics) -> u64,
}

const XACT_COUNT: usize = 0;

const QUERY_COUNT: usize = 1;

/// In the order of the columns. Times are in microseconds.
const STATS: [Stat; 7] = [
    Stat {
        total: "total_xact_count",
        sum: "xact_count",
        average: "avg_xact_count",
        each: None,
        of: |a| counter(a, "transactions"),
    },
    Stat {
        total: "total_query_count",
        sum: "query_count",
        average: "avg_query_count",
        each: None,
        of: |a| counter(a, "queries"),
    },
    Stat {
        total: "total_received",
        sum: "bytes_received",
        average: "avg_recv",
        each: None,
        of: |a| counter(a, "received_bytes"),
    },
    Stat {
        total: "total_sent",
        sum: "bytes_sent",
        average: "avg_sent",
        each: None,
        of: |a| counter(a, "sent_bytes"),
    },
    Stat {
        total: "total_xact_time",
        sum: "xact_time",
        average: "avg_xact_time",
        each: Some(XACT_COUNT),
        of: |a| a.routes.iter().map(|route| &route.transaction).map(Latency::sum_us).sum(),
    },
    Stat {
        total: "total_query_time",
        sum: "query_time",
        average: "avg_query_time",
        each: Some(QUERY_COUNT),
        of: |a| counter(a, "query_microseconds"),
    },
    Stat {
        total: "total_wait_time",
        sum: "wait_time",
        average: "avg_wait_time",
        each: None,
        of: |a| a.pools.values().map(|pool| pool.queue.sum_us()).sum(),
    },
];

fn counter(account: &AccountMetrics, name: &str) -> u64 {
    account.counters.get(name).copied().unwrap_or_default()
}

pub(crate) type Values = [u64; STATS.len()];

/// The last complete period.
#[derive(Default)]
pub(crate) struct Periods(Mutex<Period>);

#[derive(Default)]
struct Period {
    /// Sums at the end of the period, by database.
    sums: BTreeMap<String, Values>,
    averages: BTreeMap<String, Values>,
}

impl Periods {
    /// The averages of the last period, by database.
    pub(crate) fn averages(&self) -> BTreeMap<String, Values> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).averages.clone()
    }

    /// Ends a period with these sums.
    pub(crate) fn end(&self, sums: BTreeMap<String, Values>, seconds: u64) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).ends(sums, seconds);
    }
}

impl Period {
    fn ends(&mut self, sums: BTreeMap<String, Values>, seconds: u64) {
        let average = |(database, now): (&String, &Values)| {
            let before = self.sums.get(database).copied().unwrap_or_default();
            // Sums can go down when the gateway drops unused accounts.
            let more: Values = std::array::from_fn(|at| now[at].saturating_sub(before[at]));
            let each = |stat: &Stat| stat.each.map_or(seconds, |at| more[at]);
            let averages = std::array::from_fn(|at| more[at] / each(&STATS[at]).max(1));
            (database.clone(), averages)
        };
        self.averages = sums.iter().map(average).collect();
        self.sums = sums;
    }
}

pub(crate) fn columns() -> Vec<&'static str> {
    let totals = STATS.iter().map(|stat| stat.total);
    ["database"].into_iter().chain(totals).chain(STATS.iter().map(|stat| stat.average)).collect()
}

pub(crate) fn columns_of_totals() -> Vec<&'static str> {
    ["database"].into_iter().chain(STATS.iter().map(|stat| stat.sum)).collect()
}

pub(crate) fn sums(metrics: &Metrics) -> BTreeMap<String, Values> {
    let mut sums = BTreeMap::<String, Values>::new();
    for account in metrics.accounts.iter().chain(&metrics.gone) {
        let sum = sums.entry(account.database.clone()).or_default();
        sum.iter_mut().zip(&STATS).for_each(|(sum, stat)| *sum += (stat.of)(account));
    }
    sums
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn averages_cover_the_last_period() {
        let of = |values: Values| BTreeMap::from([("shop".to_owned(), values)]);
        let mut period = Period::default();
        period.ends(of([60, 120, 0, 600, 6_000, 1_200, 60]), 60);
        assert_eq!(period.averages, of([1, 2, 0, 10, 100, 10, 1]));
        period.ends(of([180, 240, 0, 600, 6_120, 1_200, 60]), 60);
        assert_eq!(period.averages, of([2, 2, 0, 0, 1, 0, 0]));
        // The gateway has dropped the unused accounts.
        period.ends(of([0; 7]), 60);
        assert_eq!(period.averages, of([0; 7]));
    }
}
