//! Reads the sequences of the writer's databases, one short visit at a time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_agent::shared::background::Task;
use quorate_core::finding::Finding;
use quorate_core::node::Server;

use crate::databases::KnownDatabase;
use crate::limits::REPORT_WAIT;
use crate::sequence::{self, BATCH, Sequence};
use crate::session::{Failure, Session, ask};
use crate::{Shared, sampler};

/// Shortest time between two rounds in a database whose rows change.
pub(crate) const ROUND_EVERY: Duration = Duration::from_secs(30);
/// The same if none change. `nextval` alone changes none.
const QUIET_ROUND_EVERY: Duration = Duration::from_secs(3600);
/// When a visit stops reading, because `DROP DATABASE` waits only 5 s for other sessions.
const VISIT_MAX: Duration = Duration::from_secs(1);
/// Visits take one part in so many of the time.
const SHARE: u32 = 100;
/// Sequences that the writer reports.
const REPORTED_MAX: usize = 3;

/// The rounds of all databases, by OID.
#[derive(Default)]
pub(crate) struct Rounds(BTreeMap<u32, Round>);

#[derive(Default)]
struct Round {
    visited: Option<Instant>,
    /// [`KnownDatabase::writes`] when it began.
    writes: u64,
    /// The last sequence that an unfinished round has read, and its findings so far.
    unfinished: Option<(u32, Vec<Finding>)>,
    /// The findings of the last whole round.
    findings: Vec<Finding>,
    error: Option<String>,
}

impl Rounds {
    /// Visits one database if that is due. Returns the pause until the next call.
    pub(crate) async fn step(&mut self, shared: &Shared) -> Duration {
        let began = Instant::now();
        let outcome = match shared.server.probes.fact() {
            Server::Writer(_) => self.visit_next(shared).await,
            // A standby's sequences are the writer's.
            Server::Standby => {
                self.0.clear();
                Ok(false)
            }
            Server::Down | Server::Starting | Server::Hung => Ok(false),
        };
        let error = outcome.as_ref().err().map(Failure::to_string);
        let error = error.or_else(|| self.0.values().find_map(|round| round.error.clone()));
        shared.server.background.note(Task::Sequences, &error.map_or(Ok(()), Err));
        let findings = self.0.values().flat_map(|round| round.findings.iter().cloned());
        shared.memory().sequences = worst(findings.collect());
        match outcome {
            Ok(true) => began.elapsed().min(REPORT_WAIT) * SHARE,
            Ok(false) | Err(_) => ROUND_EVERY / 3,
        }
    }

    /// Returns whether a visit was due.
    async fn visit_next(&mut self, shared: &Shared) -> Result<bool, Failure> {
        ask(&shared.sampler, sampler::Question::Databases, REPORT_WAIT).await?;
        let databases = Arc::clone(&shared.memory().databases);
        self.0.retain(|oid, _| databases.get(oid).is_some_and(|it| it.is_open));
        let due = databases.iter().filter(|(oid, database)| {
            database.is_in_use() && self.0.get(oid).is_none_or(|round| round.is_due(database))
        });
        let longest_ago = due.min_by_key(|(oid, _)| self.0.get(oid).and_then(|it| it.visited));
        let Some((oid, database)) = longest_ago else { return Ok(false) };
        let round = self.0.entry(*oid).or_default();
        round.visited = Some(Instant::now());
        let visited = round.visit(shared, database).await;
        round.error = visited.err().map(|why| format!("in database {}, {why}", database.name));
        Ok(true)
    }
}

impl Round {
    fn is_due(&self, database: &KnownDatabase) -> bool {
        let is_open = !self.findings.is_empty() || self.error.is_some();
        let pause = match is_open || self.writes != database.writes {
            _ if self.unfinished.is_some() && self.error.is_none() => Duration::ZERO,
            true => ROUND_EVERY,
            false => QUIET_ROUND_EVERY,
        };
        self.visited.is_none_or(|at| at.elapsed() >= pause)
    }

    async fn visit(&mut self, shared: &Shared, database: &KnownDatabase) -> Result<(), Failure> {
        if !database.is_free {
            let why = "a catalog is locked, or the CONNECTION LIMIT leaves no room";
            return Err(Failure::Passing(why.to_owned()));
        }
        let session = Session::open(shared, Some(&database.name)).await?;
        let read = self.read(&session, database).await;
        session.close().await;
        read
    }

    async fn read(&mut self, session: &Session, database: &KnownDatabase) -> Result<(), Failure> {
        let began = Instant::now();
        session.rows("SET ROLE pg_read_all_data").await?;
        if self.unfinished.is_none() {
            self.writes = database.writes;
        }
        while began.elapsed() < VISIT_MAX {
            let (after, found) = self.unfinished.get_or_insert_default();
            let rows = session.rows(&sequence::query(*after)).await?;
            let sequences = rows.iter().filter_map(Sequence::of);
            found.extend(sequences.filter_map(|it| it.finding(&database.name)));
            *found = worst(std::mem::take(found));
            let Some(last) = rows.get(BATCH - 1) else {
                self.findings = std::mem::take(found);
                self.unfinished = None;
                break;
            };
            *after = last.get(0);
        }
        Ok(())
    }
}

fn worst(mut findings: Vec<Finding>) -> Vec<Finding> {
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    findings.truncate(REPORTED_MAX);
    findings
}
