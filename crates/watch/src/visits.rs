//! Which database to visit next, and what the last visits have found. Pure.
//!
//! Visits get a fixed share of the time. So more databases or tables make figures older, not dearer.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_api::database::{TABLES_MAX, Table, TableOrder};
use quorate_api::queries::greatest;

use crate::databases::{Databases, KnownDatabase};

/// Visits take one part in so many of the time.
const SHARE: u32 = 250;
/// Time that visits can save up, so that somebody who opens the page gets new figures at once.
const BURST: Duration = Duration::from_secs(5);
/// Shortest pause between two visits of a database.
const PAUSE: Duration = Duration::from_secs(10);

/// Times count from the task's start.
#[derive(Debug, Default)]
pub(crate) struct Visits {
    last: BTreeMap<u32, Visit>,
    /// When the share will have paid for all visits so far.
    paid_at: Duration,
}

#[derive(Debug, Default)]
pub(crate) struct Visit {
    pub began: Duration,
    /// [`KnownDatabase::work`] at that time.
    pub work: u64,
    pub bytes: Option<u64>,
    /// `None`: there was no login, or it has failed.
    pub tables: Option<Vec<Table>>,
}

impl Visits {
    /// A database's first visit is free. Then busy ones come more often, but by a root, so that none starves.
    pub(crate) fn next(&mut self, databases: &Databases, now: Duration) -> Option<u32> {
        self.last.retain(|oid, _| databases.contains_key(oid));
        let has_time = self.paid_at < now + BURST * SHARE;
        let urgency = |(oid, database): (&u32, &KnownDatabase)| {
            let Some(visit) = self.last.get(oid) else {
                return Some((u64::MAX, database.work, *oid));
            };
            let weight = 1 + database.work.abs_diff(visit.work).isqrt().isqrt();
            let age = now.checked_sub(visit.began).filter(|age| has_time && *age >= PAUSE)?;
            Some((age.as_secs() * weight, database.work, *oid))
        };
        databases.iter().filter_map(urgency).max().map(|it| it.2)
    }

    pub(crate) fn record(&mut self, database: u32, mut visit: Visit, now: Duration) {
        if self.last.contains_key(&database) {
            self.paid_at =
                self.paid_at.max(now) + now.saturating_sub(visit.began).min(BURST) * SHARE;
        }
        visit.tables = visit.tables.map(|all| notable(all.iter()).into_iter().cloned().collect());
        self.last.insert(database, visit);
    }

    pub(crate) fn bytes(&self, database: u32) -> Option<u64> {
        self.last.get(&database)?.bytes
    }

    pub(crate) fn notable_tables(&self) -> Vec<&Table> {
        notable(self.last.values().flat_map(|visit| visit.tables.iter().flatten()))
    }

    pub(crate) fn unread(&self, databases: &Databases) -> usize {
        let is_unread = |oid| self.last.get(oid).is_none_or(|visit| visit.tables.is_none());
        databases.iter().filter(|(oid, database)| database.is_in_use() && is_unread(*oid)).count()
    }
}

fn notable<'a>(all: impl Iterator<Item = &'a Table> + Clone) -> Vec<&'a Table> {
    let tops = TableOrder::ALL.map(|order| greatest(all.clone(), TABLES_MAX, |it| it.by(order)));
    BTreeMap::from_iter(tops.concat().into_iter().map(|it| (it.key(), it))).into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn visits_keep_their_share_and_prefer_a_busy_database() {
        let (hours, cost) = (Duration::from_secs(6 * 3600), Duration::from_millis(20));
        let mut databases: Databases =
            (0..300).map(|oid| (oid, KnownDatabase::default())).collect();
        let (mut visits, mut now, mut counts) = (Visits::default(), Duration::ZERO, [0; 300]);
        while now < hours {
            databases.entry(7).or_default().work += 1_000_000;
            while let Some(oid) = visits.next(&databases, now) {
                let visit = Visit { began: now, work: databases[&oid].work, ..Visit::default() };
                now += cost;
                visits.record(oid, visit, now);
                counts[oid as usize] += 1;
            }
            assert!(!counts.contains(&0), "the first round has all databases");
            now += Duration::from_secs(15);
        }
        assert!(cost * counts.iter().sum::<u32>() <= now / SHARE + BURST + cost * 301);
        assert!(counts.iter().all(|count| *count >= 10), "{counts:?}");
        assert!(counts[7] > 20 * counts[8], "{counts:?}");
    }
}
