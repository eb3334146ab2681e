//! Begins a stream anew for a target that has nearly the source's rows, but no known position.
//!
//! A new slot comes with a snapshot of exactly the commits before it. The target gets that snapshot's
//! rows where its own differ, and the slot has all later changes. Applications never wait.

use std::collections::BTreeSet;

use postgres_protocol::escape::escape_literal;
use quorate_logical::Connection;
use quorate_sql::{Error, Server, Session};
use tokio_postgres::config::Host;

use crate::Table;
use crate::compare::{bucket_sums, hash, in_buckets};
use crate::subscription::Subscription;
use crate::table::each;

/// Creates the stream's slot, and corrects the target's rows. Returns how many it has deleted and
/// inserted. Both sessions are superusers' on this node, and the target has no subscription.
///
/// # Errors
/// Any [`Error`].
pub async fn begin_anew(
    stream: Subscription<'_>,
    tables: &[Table],
    progress: impl Fn(String),
) -> Result<u64, Error> {
    progress("creating a slot, which waits for running transactions".to_owned());
    let source = open_at_new_slot(&stream.source.server, stream.name).await?;
    let target = stream.target.server.open().await?;
    let mut corrected = 0;
    source.batch("SAVEPOINT unlocked").await?;
    for (at, table) in tables.iter().enumerate() {
        progress(format!("correcting rows: {} ({} of {})", table.name, at + 1, tables.len()));
        corrected += Box::pin(correct(&source, &target, table)).await?;
        source.batch("ROLLBACK TO unlocked").await?;
    }
    Ok(corrected)
}

/// A table that was truncated after the snapshot looks empty. That is harmless, because the stream
/// skips changes of missing rows, and then truncates too.
async fn correct(source: &Session, target: &Session, table: &Table) -> Result<u64, Error> {
    let sums = bucket_sums(table);
    let (ours, theirs) = tokio::try_join!(source.list(&sums, &[]), target.list(&sums, &[]))?;
    let [ours, theirs] = [ours, theirs].map(BTreeSet::<(u64, u64, String)>::from_iter);
    let differing = ours.symmetric_difference(&theirs).map(|(bucket, ..)| *bucket);
    let buckets = Vec::from_iter(BTreeSet::from_iter(differing));
    if buckets.is_empty() {
        return Ok(0);
    }
    let name = &table.name;
    let hash = hash(table);
    let rows = in_buckets(table, &buckets);
    let columns = each(table.stored(), |_, column| column.name.clone());
    let begin = format!(
        "BEGIN; CREATE TEMP TABLE right_rows ON COMMIT DROP AS SELECT {columns} FROM {name} WITH NO DATA"
    );
    target.batch(&begin).await?;
    let read = format!("COPY (SELECT {columns} FROM {rows}) TO STDOUT");
    source.pipe(&read, target, "COPY pg_temp.right_rows FROM STDIN").await?;
    // A table without a key can have equal rows, so their number counts.
    let wrong = format!(
        "CREATE TEMP TABLE wrong_hashes ON COMMIT DROP AS SELECT hash FROM (
             SELECT {hash}, 1 FROM pg_temp.right_rows UNION ALL SELECT {hash}, -1 FROM {rows}
         ) counted (hash, weight) GROUP BY hash HAVING sum(weight) <> 0;
         ANALYZE pg_temp.wrong_hashes"
    );
    target.batch(&wrong).await?;
    let is_wrong = format!("{hash} IN (TABLE pg_temp.wrong_hashes)");
    let list = if columns.is_empty() { String::new() } else { format!("({columns})") };
    // All deletes come first, so that no unique index stops an insert.
    let deleted = target.change(&format!("DELETE FROM ONLY {name} WHERE {is_wrong}")).await?;
    let insert = format!(
        "INSERT INTO {name} {list} OVERRIDING SYSTEM VALUE SELECT * FROM pg_temp.right_rows WHERE {is_wrong}"
    );
    let inserted = target.change(&insert).await?;
    target.batch("COMMIT").await.map(|()| deleted + inserted)
}

/// Creates a slot on a server of this node. The session's transaction sees exactly the commits
/// before that slot. The name needs no quotes.
async fn open_at_new_slot(server: &Server, name: &str) -> Result<Session, Error> {
    let config = server.config();
    let failed = |why: String| Error::Connection { server: server.name.clone(), why };
    let (Some(Host::Unix(dir)), Some(port)) =
        (config.get_hosts().first(), config.get_ports().first())
    else {
        return Err(failed("it has no local socket".to_owned()));
    };
    let login = [
        ("user", config.get_user().unwrap_or_default()),
        ("database", config.get_dbname().unwrap_or_default()),
        ("options", config.get_options().unwrap_or_default()),
        ("application_name", config.get_application_name().unwrap_or_default()),
        ("replication", "database"),
    ];
    let create = async {
        let mut walsender =
            Connection::local(&dir.join(format!(".s.PGSQL.{port}")), &login).await?;
        let sql = format!("CREATE_REPLICATION_SLOT {name} LOGICAL pgoutput (SNAPSHOT 'export')");
        walsender.simple(&sql).await.map(|rows| (walsender, rows))
    };
    // The snapshot can be imported for as long as this connection stays idle.
    let (_walsender, rows) = Box::pin(create).await.map_err(|error| failed(error.to_string()))?;
    let snapshot = rows.first().and_then(|row| row.get(2)?.as_deref()).unwrap_or_default();
    let session = server.open().await?;
    let begin = format!(
        "BEGIN ISOLATION LEVEL REPEATABLE READ; SET TRANSACTION SNAPSHOT {}",
        escape_literal(snapshot)
    );
    session.batch(&begin).await.map(|()| session)
}
