//! Begins a stream anew for a target that has nearly the source's rows, but no known position.
//!
//! A new slot comes with a snapshot of exactly the commits before it. The target gets that snapshot's
//! rows where its own differ, and the slot has all later changes. Applications never wait.

use postgres_protocol::escape::escape_literal;
use quorate_logical::Connection;
use quorate_sql::{Error, Server, Session};
use tokio_postgres::config::Host;

use crate::Table;
use crate::compare::{Twins, hash, hash_of, in_buckets, row_text};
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
    let twins = Twins::open(source, target, table).await?;
    let buckets = Vec::from_iter(twins.differing_buckets().await?.1.into_keys());
    if buckets.is_empty() {
        return Ok(0);
    }
    let chosen = in_buckets(table, &buckets);
    let columns = each(table.stored(), |_, column| column.name.clone());
    // The rows stay text until the owner reads them, because a domain's check is the owner's code.
    let begin = format!(
        "BEGIN; CREATE TEMP TABLE right_row AS SELECT {columns} FROM {} WITH NO DATA;
         CREATE TEMP TABLE right_rows (body text); CREATE TEMP TABLE wrong_hashes (hash bigint, rows bigint);
         GRANT SELECT, INSERT ON pg_temp.right_rows, pg_temp.wrong_hashes TO PUBLIC",
        table.name
    );
    target.batch(&begin).await?;
    let read =
        format!("SELECT {} FROM {} AND {chosen}", row_text(table), table.rows(&twins.source));
    twins.source.pipe(&read, target, "COPY pg_temp.right_rows FROM STDIN").await?;
    let rows = table.rows(&twins.target);
    let hash = hash(table);
    let right_hash = hash_of(table, "body");
    // A table without a key can have equal rows, so their number counts.
    let find = format!(
        "INSERT INTO pg_temp.wrong_hashes SELECT hash, count(*) FROM (
             SELECT {right_hash}, 1 FROM pg_temp.right_rows UNION ALL SELECT {hash}, -1 FROM {rows} AND {chosen}
         ) counted (hash, weight) GROUP BY hash HAVING sum(weight) <> 0"
    );
    twins.target.write(&find, "").await?;
    target.batch("ANALYZE pg_temp.wrong_hashes").await?;
    let wrong = "(SELECT hash FROM pg_temp.wrong_hashes)";
    let list = if columns.is_empty() { String::new() } else { format!("({columns})") };
    // All deletes come first, so that no unique index stops an insert.
    twins.target.write(&format!("DELETE FROM {rows} AND {hash} IN {wrong}"), "").await?;
    let insert = format!(
        "INSERT INTO {} {list} OVERRIDING SYSTEM VALUE SELECT (typed).* FROM (
             SELECT body::pg_temp.right_row FROM pg_temp.right_rows WHERE {right_hash} IN {wrong} OFFSET 0) found (typed)",
        twins.target.table()
    );
    twins.target.write(&insert, "").await?;
    target.batch("COMMIT").await?;
    target.value("SELECT coalesce(sum(rows), 0) FROM pg_temp.wrong_hashes", &[]).await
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
