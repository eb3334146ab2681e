//! The last hour's samples of active sessions. Pure.

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::database::{ApplicationLoad, INTERVAL_MS, Interval, Wait};
use quorate_api::queries::{Statement, greatest};
use quorate_core::state::WallMillis;

use crate::databases::Databases;
use crate::limits::{KEPT_MS, SAMPLE_EVERY};
use crate::session::Row;

/// Kinds of session that an interval names. It still counts the waits of all others.
const NAMED_MAX: usize = 100;
/// Applications in a report.
const APPLICATIONS_MAX: usize = 10;
/// Applications of one statement.
const CALLERS_MAX: usize = 3;

/// Reads no view, because those join catalogs that users can lock.
pub(crate) const SAMPLE: &str = "
SELECT coalesce(nullif(application_name, ''), nullif(backend_type, 'client backend')), datid,
  pg_get_userbyid(usesysid), query_id, wait_event_type, wait_event
FROM pg_stat_get_activity(NULL)
WHERE state IN ('active', 'fastpath function call') AND backend_type <> 'walsender'
  AND application_name NOT IN ('quorate agent', 'quorate watch')
  AND wait_event_type IS DISTINCT FROM 'Activity' AND wait_event IS DISTINCT FROM 'VacuumDelay'";

/// A session in a sample.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Active {
    application: String,
    database: u32,
    role: String,
    statement: i64,
    wait: Wait,
}

impl Active {
    /// Whether it waits for a lock or for standbys.
    pub(crate) fn is_held_up(&self) -> bool {
        matches!(self.wait, Wait::Lock | Wait::Standbys)
    }
}

/// Reads a row of [`SAMPLE`].
pub(crate) fn active(row: &Row) -> Active {
    let wait = match (row.text(4), row.text(5)) {
        ("", _) => Wait::Cpu,
        // The last three wait for another process's IO.
        ("IO", _) | (_, "WALWrite" | "BufferIO" | "BufferIo") => Wait::Disk,
        ("Lock", _) => Wait::Lock,
        (_, "SyncRep") => Wait::Standbys,
        ("Client", _) => Wait::Client,
        _ => Wait::Other,
    };
    Active {
        application: row.get(0),
        database: row.get(1),
        role: row.get(2),
        statement: row.get(3),
        wait,
    }
}

/// Intervals by their beginning.
#[derive(Debug, Default)]
pub(crate) struct History(BTreeMap<WallMillis, Samples>);

#[derive(Debug, Default)]
struct Samples {
    count: u64,
    waits: BTreeMap<Wait, u64>,
    named: BTreeMap<Active, u64>,
}

impl History {
    /// `None`: the sample has failed.
    pub(crate) fn record(&mut self, now: WallMillis, sample: Option<Vec<Active>>) {
        self.0.retain(|at, _| (now.saturating_sub(KEPT_MS)..=now).contains(at));
        let Some(sample) = sample else { return };
        let samples = self.0.entry(now - now % INTERVAL_MS).or_default();
        samples.count += 1;
        for session in sample {
            *samples.waits.entry(session.wait).or_default() += 1;
            if samples.named.len() < NAMED_MAX || samples.named.contains_key(&session) {
                *samples.named.entry(session).or_default() += 1;
            }
        }
    }

    pub(crate) fn intervals(&self) -> Vec<Interval> {
        let interval = |(at, samples): (&WallMillis, &Samples)| {
            let means =
                samples.waits.iter().map(|(wait, n)| (*wait, *n as f64 / samples.count as f64));
            Interval { at: *at, sessions: means.collect() }
        };
        self.0.iter().map(interval).collect()
    }

    pub(crate) fn applications(&self, databases: &Databases) -> Vec<ApplicationLoad> {
        let mut all = BTreeMap::<_, BTreeMap<Wait, u64>>::new();
        for (session, count) in self.0.values().flat_map(|it| &it.named) {
            let key = (&session.application, session.database, &session.role);
            *all.entry(key).or_default().entry(session.wait).or_default() += count;
        }
        let loads = all.into_iter().map(|((application, database, role), waits)| ApplicationLoad {
            application: application.clone(),
            database: databases.get(&database).map(|it| it.name.clone()).unwrap_or_default(),
            role: role.clone(),
            active_ms: waits.values().sum::<u64>() * SAMPLE_EVERY.as_millis() as u64,
            wait: waits.into_iter().max_by_key(|(_, n)| *n).map_or(Wait::Other, |(wait, _)| wait),
        });
        greatest(loads, APPLICATIONS_MAX, |it| it.active_ms)
    }

    /// Adds the applications that were seen running each statement, the latest first.
    pub(crate) fn name_applications(
        &self,
        statements: &mut [Statement],
        databases: &Databases,
        since: WallMillis,
    ) {
        let mut callers = BTreeMap::<_, BTreeSet<&String>>::new();
        let recent = self.0.range(since.saturating_sub(INTERVAL_MS)..).rev();
        for session in recent.flat_map(|(_, it)| it.named.keys()) {
            let Some(database) = databases.get(&session.database) else { continue };
            let known =
                callers.entry((session.statement, &database.name, &session.role)).or_default();
            if known.len() < CALLERS_MAX && !session.application.is_empty() {
                known.insert(&session.application);
            }
        }
        for Statement { id, database, role, applications, .. } in statements {
            let known = callers.get(&(id.parse().unwrap_or_default(), &*database, &*role));
            applications.extend(known.into_iter().flatten().copied().cloned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sessions(count: i64, wait: Wait) -> Option<Vec<Active>> {
        let session = |statement| Active {
            application: "shop".to_owned(),
            database: 1,
            role: String::new(),
            statement,
            wait,
        };
        Some((0..count).map(session).collect())
    }

    #[test]
    fn an_interval_has_the_mean_of_all_sessions_and_names_only_some() {
        let mut history = History::default();
        history.record(0, sessions(1, Wait::Cpu));
        history.record(2000, sessions(500, Wait::Lock));
        history.record(4000, None);
        assert_eq!(history.intervals()[0].sessions, [(Wait::Cpu, 0.5), (Wait::Lock, 250.0)].into());
        assert_eq!(history.0[&0].named.len(), NAMED_MAX);
        assert_eq!(history.applications(&Databases::new())[0].wait, Wait::Lock);
    }

    #[test]
    fn only_an_hour_is_kept_whatever_the_clock_does() {
        let mut history = History::default();
        for at in (1..3 * KEPT_MS).step_by(2000) {
            history.record(at, Some(Vec::new()));
        }
        assert_eq!(history.intervals().len(), 120);
        history.record(KEPT_MS, None);
        assert!(history.intervals().is_empty());
    }
}
