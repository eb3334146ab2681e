//! Reads `pg_stat_statements`, which counts for all databases, from one that has the extension.

mod extension;
mod history;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use history::{Costs, History, Key};
use quorate_agent::node::wall_millis;
use quorate_api::queries::{Cost, QueriesReport, Statement, Window};
use quorate_postgres::{ROLE, from_hex, statement_as_hex};

use crate::Shared;
use crate::limits::reuse;
use crate::session::{Failure, Row};

/// Pause after a search for the extension in vain, while nobody asks.
const SEARCH_EVERY: Duration = Duration::from_secs(600);
/// Texts that are kept, because PostgreSQL reads all of them to return one.
const TEXTS_MAX: usize = 1000;

/// Statements within functions are part of their caller's cost.
fn source(schema: &str, has_texts: bool) -> String {
    format!(
        "{schema}.pg_stat_statements({has_texts})
         WHERE toplevel AND calls > 0 AND userid IS DISTINCT FROM (SELECT to_regrole('{ROLE}')::oid)"
    )
}

#[derive(Default)]
pub(crate) struct Statements {
    extension: extension::Extension,
    history: History,
    texts: BTreeMap<Key, String>,
    roles: BTreeMap<u32, String>,
    /// The last count's result, and the end of its reuse.
    counted: Option<(Instant, Result<(), Failure>)>,
}

impl Statements {
    pub(crate) async fn count_unasked(&mut self, shared: &Shared) {
        let is_missing = matches!(
            &self.counted,
            Some((at, Err(Failure::Disabled(_)))) if at.elapsed() < SEARCH_EVERY
        );
        if !extension::is_loaded(shared) {
            self.counted = None;
        } else if !is_missing {
            let _ = self.count(shared).await;
        }
    }

    pub(crate) async fn report(
        &mut self,
        shared: &Shared,
        window: Window,
    ) -> Result<QueriesReport, Failure> {
        self.count(shared).await?;
        let sum = self.history.sum(window.minutes);
        let mut report = QueriesReport::default();
        if window.has_texts
            && let Err(failure) = self.read_texts(shared, &sum.costs).await
        {
            report = failure.report(shared.me);
        }
        let databases = Arc::clone(&shared.memory().databases);
        let name = |known: Option<&String>| known.map_or("(dropped)", String::as_str).to_owned();
        let statement = |(key, cost): (&Key, &Cost)| Statement {
            id: key.id.to_string(),
            database: name(databases.get(&key.database).map(|it| &it.name)),
            role: name(self.roles.get(&key.role)),
            nodes: [shared.me].into(),
            cost: *cost,
            text: self.texts.get(key).filter(|it| window.has_texts && !it.is_empty()).cloned(),
            ..Statement::default()
        };
        let statements = sum.costs.iter().map(statement).collect();
        Ok(QueriesReport {
            statements,
            total: sum.total,
            since: [(shared.me, sum.from)].into(),
            ..report
        })
    }

    async fn count(&mut self, shared: &Shared) -> Result<(), Failure> {
        let began = Instant::now();
        if let Some((_, result)) = self.counted.as_ref().filter(|(until, _)| began < *until) {
            return result.clone();
        }
        let page = "(SELECT current_setting('block_size')::numeric)";
        let query = |schema: &str| {
            format!(
                "SELECT (1000 * extract(epoch FROM stats_reset))::bigint
                 FROM {schema}.pg_stat_statements_info();
                 SELECT 'role', oid, rolname FROM pg_roles;
                 SELECT queryid, dbid, userid, calls, (1000 * (total_plan_time + total_exec_time))::bigint,
                   rows, (shared_blks_hit + shared_blks_read) * {page}, shared_blks_read * {page},
                   temp_blks_written * {page}, wal_bytes
                 FROM {}",
                source(schema, false)
            )
        };
        let result = self.extension.rows(shared, query).await.map(|rows| {
            if let Some((info, rows)) = rows.split_first() {
                let (roles, rows) =
                    rows.split_at(rows.partition_point(|row| row.text(0) == "role"));
                self.roles = roles.iter().map(|row| (row.get(1), row.get(2))).collect();
                let counts = rows.iter().map(|row| (key(row), cost(row)));
                self.history.record(wall_millis(), info.get(0), counts);
            }
        });
        self.counted = Some((Instant::now() + reuse(began.elapsed()), result.clone()));
        result
    }

    async fn read_texts(&mut self, shared: &Shared, wanted: &Costs) -> Result<(), Failure> {
        if self.texts.len() + wanted.len() > TEXTS_MAX {
            self.texts.retain(|key, _| wanted.contains_key(key));
        }
        // PostgreSQL keeps no text of a statement that it has dropped.
        let is_missing = |key: &&Key| !self.texts.contains_key(key) && self.history.has(key);
        let missing = Vec::from_iter(wanted.keys().filter(is_missing));
        if missing.is_empty() {
            return Ok(());
        }
        let ids = Vec::from_iter(missing.iter().map(|key| key.id.to_string())).join(",");
        let query = |schema: &str| {
            let (text, source) = (statement_as_hex(), source(schema, true));
            format!(
                "SELECT queryid, dbid, userid, {text} FROM {source} AND queryid = ANY ('{{{ids}}}')"
            )
        };
        let rows = self.extension.rows(shared, query).await?;
        let found = rows.iter().filter(|row| wanted.contains_key(&key(row)));
        self.texts.extend(found.map(|row| (key(row), from_hex(row.text(3)))));
        Ok(())
    }
}

fn key(row: &Row) -> Key {
    Key { id: row.get(0), database: row.get(1), role: row.get(2) }
}

fn cost(row: &Row) -> Cost {
    Cost {
        calls: row.get(3),
        time_us: row.get(4),
        rows: row.get(5),
        read_bytes: row.get(6),
        uncached_bytes: row.get(7),
        temp_bytes: row.get(8),
        wal_bytes: row.get(9),
    }
}
