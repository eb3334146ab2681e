//! Turns PostgreSQL's totals since a reset into the costs of the last minutes. Pure.

use std::collections::{BTreeMap, VecDeque};

use quorate_api::queries::{Cost, Order, STATEMENTS_MAX, greatest};
use quorate_core::state::WallMillis;

use crate::limits::{KEPT_MS, MINUTE_MS};

/// Statements that a minute keeps for each order. The others count only in its total.
const KEPT_MAX: usize = 250;

/// By OIDs, which outlast a new name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub id: i64,
    pub database: u32,
    pub role: u32,
}

pub(super) type Costs = BTreeMap<Key, Cost>;

/// What has ended between two times.
#[derive(Debug, Clone, Default)]
pub(super) struct Span {
    pub from: WallMillis,
    to: WallMillis,
    pub costs: Costs,
    pub total: Cost,
}

#[derive(Debug, Default)]
pub(super) struct History {
    since_reset: Span,
    /// The oldest first.
    minutes: VecDeque<Span>,
}

impl History {
    pub(super) fn record(
        &mut self,
        now: WallMillis,
        reset_at: WallMillis,
        counts: impl Iterator<Item = (Key, Cost)>,
    ) {
        let mut before = std::mem::replace(&mut self.since_reset, Span::empty(reset_at, now));
        if before.from != reset_at {
            before = Span::empty(reset_at, reset_at);
        }
        let same_minute = self.minutes.back().is_some_and(|it| now < it.from + MINUTE_MS);
        let open = if same_minute { self.minutes.pop_back() } else { None };
        let mut minute = Span { to: now, ..open.unwrap_or_else(|| Span::empty(before.to, now)) };
        for (key, count) in counts {
            let old = before.costs.get(&key).copied().unwrap_or_default();
            // With less than before, PostgreSQL has dropped the statement and counts anew.
            let is_new = count.calls < old.calls || count.time_us < old.time_us;
            minute.add(&key, if is_new { count } else { count.combined(old, u64::saturating_sub) });
            self.since_reset.add(&key, count);
        }
        minute.keep_greatest(KEPT_MAX);
        self.minutes.push_back(minute);
        self.minutes.retain(|it| it.to <= now && now <= it.from + KEPT_MS + MINUTE_MS);
    }

    /// Whether PostgreSQL still counts this statement.
    pub(super) fn has(&self, key: &Key) -> bool {
        self.since_reset.costs.contains_key(key)
    }

    /// The costliest statements of the spans that reach into the last minutes. 0: since the reset.
    pub(super) fn sum(&self, minutes: u32) -> Span {
        let now = self.since_reset.to;
        let recent = self.minutes.iter().filter(|it| now < it.to + u64::from(minutes) * MINUTE_MS);
        let mut sum = Span::empty(now, now);
        for span in recent.chain((minutes == 0).then_some(&self.since_reset)) {
            sum.from = sum.from.min(span.from);
            sum.total += span.total;
            for (key, cost) in &span.costs {
                *sum.costs.entry(*key).or_default() += *cost;
            }
        }
        sum.keep_greatest(STATEMENTS_MAX);
        sum
    }
}

impl Span {
    fn empty(from: WallMillis, to: WallMillis) -> Self {
        Self { from, to, ..Self::default() }
    }

    fn add(&mut self, key: &Key, cost: Cost) {
        if cost.calls > 0 {
            *self.costs.entry(*key).or_default() += cost;
            self.total += cost;
        }
    }

    fn keep_greatest(&mut self, limit: usize) {
        let tops = Order::ALL.map(|order| greatest(&self.costs, limit, |it| it.1.by(order)));
        self.costs = tops.concat().into_iter().map(|(key, cost)| (*key, *cost)).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(history: &mut History, minute: u64, reset: u64, calls: &[u64]) {
        let count =
            |(id, &calls)| (Key { id, database: 1, role: 1 }, Cost { calls, ..Cost::default() });
        history.record(minute * MINUTE_MS, reset * MINUTE_MS, (0..).zip(calls).map(count));
    }

    fn calls(history: &History, minutes: u32) -> (u64, Vec<u64>) {
        let sum = history.sum(minutes);
        (sum.from / MINUTE_MS, sum.costs.values().map(|it| it.calls).collect())
    }

    #[test]
    fn last_weeks_calls_do_not_hide_those_of_the_last_minutes() {
        let mut history = History::default();
        record(&mut history, 1000, 1, &[9000, 1]);
        assert_eq!(calls(&history, 60), (1000, vec![]));
        record(&mut history, 1001, 1, &[9001, 5]);
        record(&mut history, 1002, 1, &[9001, 25]);
        assert_eq!(calls(&history, 1), (1001, vec![20]));
        assert_eq!(calls(&history, 60), (1000, vec![1, 24]));
        assert_eq!(calls(&history, 0), (1, vec![9001, 25]));
    }

    #[test]
    fn a_reset_or_a_dropped_statement_loses_no_counted_call() {
        let mut history = History::default();
        record(&mut history, 1000, 990, &[10]);
        record(&mut history, 1001, 990, &[3]);
        record(&mut history, 1003, 1002, &[7]);
        assert_eq!(calls(&history, 60), (990, vec![20]));
    }

    #[test]
    fn memory_is_bounded_and_the_total_is_whole() {
        let mut history = History::default();
        for minute in 1..100 {
            record(&mut history, minute, 0, &[minute; 300]);
        }
        assert!(history.minutes.len() <= 61 && history.minutes[0].costs.len() == KEPT_MAX);
        let sum = history.sum(60);
        assert_eq!((sum.costs.len(), sum.total.calls), (STATEMENTS_MAX, 60 * 300));
    }
}
