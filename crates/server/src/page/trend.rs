//! The gateway's throughput and the duration of its writing transactions, for the last half hour.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

use quorate_agent::node::wall_millis;
use quorate_api::traffic::Tick;
use quorate_core::state::WallMillis;
use quorate_gateway::{Latency, Meter, Metrics};

use super::limits::{TREND_EVERY, TREND_POINTS_MAX};

/// The last intervals, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Trend(Mutex<VecDeque<Tick>>);

impl Trend {
    /// All recorded intervals.
    pub(crate) fn ticks(&self) -> Vec<Tick> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).iter().copied().collect()
    }

    fn add(&self, tick: Tick) {
        let mut ticks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if ticks.len() >= TREND_POINTS_MAX {
            ticks.pop_front();
        }
        ticks.push_back(tick);
    }
}

/// The gateway's totals since it started.
#[derive(Debug, Default)]
struct Totals {
    transactions: u64,
    writes: Latency,
}

impl Totals {
    fn of(metrics: &Metrics) -> Self {
        let mut totals = Self::default();
        for route in metrics.accounts.iter().flat_map(|a| &a.routes) {
            totals.transactions += route.transaction.count();
            if route.because == "writes" {
                totals.writes.add(&route.transaction);
            }
        }
        totals
    }

    /// The interval since `earlier`, which was `seconds` ago.
    fn since(&self, earlier: &Self, seconds: f64, at: WallMillis) -> Tick {
        let writes = self.writes.since(&earlier.writes);
        let some = writes.count() > 0;
        let transactions = self.transactions.saturating_sub(earlier.transactions);
        let rate = transactions as f64 / seconds.max(0.001);
        Tick {
            at,
            rate,
            p50_us: some.then(|| writes.quantile_us(0.5)),
            p99_us: some.then(|| writes.quantile_us(0.99)),
        }
    }
}

/// Records the gateway's statistics until the process ends.
pub(crate) async fn keep(meter: Meter, trend: Arc<Trend>) {
    let mut before = totals(&meter).await;
    let mut began = tokio::time::Instant::now();
    loop {
        tokio::time::sleep(TREND_EVERY).await;
        let now = totals(&meter).await;
        trend.add(now.since(&before, began.elapsed().as_secs_f64(), wall_millis()));
        (before, began) = (now, tokio::time::Instant::now());
    }
}

/// Asks until all threads of the gateway answer.
async fn totals(meter: &Meter) -> Totals {
    loop {
        if let Ok(metrics) = meter.read().await {
            return Totals::of(&metrics);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_intervals_are_dropped() {
        let trend = Trend::default();
        (0..TREND_POINTS_MAX as u64 + 5).for_each(|at| trend.add(Tick { at, ..Tick::default() }));
        let ticks = trend.ticks();
        assert_eq!(ticks.len(), TREND_POINTS_MAX);
        assert_eq!(ticks[0].at, 5);
    }

    #[test]
    fn without_writes_there_are_no_durations() {
        let before = Totals { transactions: 100, ..Totals::default() };
        let now = Totals { transactions: 150, ..Totals::default() };
        let tick = Tick { at: 7, rate: 5.0, p50_us: None, p99_us: None };
        assert_eq!(now.since(&before, 10.0, 7), tick);
    }
}
