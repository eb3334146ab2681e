//! The oldest open transactions. `pg_stat_statements` counts a statement only when it has succeeded.

use quorate_api::queries::{OpenTransaction, TRANSACTIONS_MAX};
use quorate_core::NodeId;
use quorate_postgres::{from_hex, statement_as_hex};

use crate::session::{Failure, Row, Session};

/// A younger transaction has probably ended before anybody reads about it.
const AGE_MIN: &str = "2 s";

pub(crate) async fn oldest(
    session: &Session,
    node: NodeId,
) -> Result<Vec<OpenTransaction>, Failure> {
    let text = statement_as_hex();
    // Standbys list the writer's prepared transactions too.
    let sql = format!(
        "SELECT pid, datname, usename, application, state, wait,
           (1000 * extract(epoch FROM now() - xact_start))::bigint, {text}
         FROM (
           SELECT pid, datname, usename, xact_start, query, state,
             coalesce(nullif(application_name, ''), nullif(backend_type, 'client backend')) application,
             CASE WHEN state = 'active' THEN wait_event_type || ': ' || wait_event END wait
           FROM pg_stat_activity WHERE backend_type <> 'parallel worker'
           UNION ALL
           SELECT 0, database, owner, prepared, format('PREPARE TRANSACTION %L', gid), 'prepared', '', ''
           FROM pg_prepared_xacts WHERE NOT pg_is_in_recovery()) unfinished
         WHERE xact_start < now() - interval '{AGE_MIN}' ORDER BY xact_start LIMIT {TRANSACTIONS_MAX}"
    );
    let transaction = |row: &Row| OpenTransaction {
        node,
        pid: row.get(0),
        database: row.get(1),
        role: row.get(2),
        application: row.get(3),
        state: row.get(4),
        wait_event: row.get(5),
        age_ms: row.get(6),
        text: Some(from_hex(row.text(7))).filter(|text| !text.is_empty()),
    };
    Ok(session.rows(&sql).await?.iter().map(transaction).collect())
}
