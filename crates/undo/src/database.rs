//! Brings a database from a restored server to the writer, with `pg_dump` and `pg_restore`.
//!
//! No transaction can create a database. So it is filled under a name of its own, admits only superusers
//! meanwhile, and gets its real name at the end.

use std::process::Stdio;

use postgres_protocol::escape::escape_identifier;

use crate::programs::{blocking, command, success};
use crate::{Delivery, Error};

const END_SESSIONS: &str =
    "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = $1";

pub(crate) async fn deliver(delivery: &Delivery<'_>, old: &str, new: &str) -> Result<(), Error> {
    let live = delivery.live.open().await?;
    let unfinished: String = live.value("'quorate_restore_' || txid_current()", &[]).await?;
    // No session can rename its own database.
    let past = delivery.past.database(if old == "postgres" { "template1" } else { "postgres" });
    let past = past.open().await?;
    let limit = "SELECT datconnlimit FROM pg_database WHERE datname = $1";
    let limit: i32 = past.value(limit, &[old]).await?;
    let (old, new) = (escape_identifier(old), escape_identifier(new));
    past.batch(&format!("ALTER DATABASE {old} RENAME TO {unfinished}; ALTER DATABASE {unfinished} CONNECTION LIMIT 0")).await?;
    (delivery.progress)(&format!("copying the database, as {unfinished} until it is complete"));
    let finish = async {
        pipe(delivery, &unfinished).await?;
        live.run(END_SESSIONS, &[&unfinished]).await?;
        let rename = format!(
            "ALTER DATABASE {unfinished} RENAME TO {new}; ALTER DATABASE {new} CONNECTION LIMIT {limit}"
        );
        Ok(live.batch(&rename).await?)
    };
    let finished = finish.await;
    if finished.is_err() {
        // The first error says more.
        let _ = live.batch(&format!("DROP DATABASE IF EXISTS {unfinished} WITH (FORCE)")).await;
    }
    finished
}

/// A subscription of the copy would take changes from that of the original.
async fn pipe(delivery: &Delivery<'_>, name: &str) -> Result<(), Error> {
    let mut dump = command(delivery.bin, "pg_dump", &delivery.past.database(name));
    dump.args(["--format=custom", "--compress=0", "--create", "--no-subscriptions"]);
    let mut restore = command(delivery.bin, "pg_restore", delivery.live);
    restore.args(["--create", "--exit-on-error", "--dbname=postgres"]).stdout(Stdio::null());
    blocking(move || {
        let failed =
            |error: std::io::Error| Error::Program { program: "pg_dump", said: error.to_string() };
        let mut dump = dump.spawn().map_err(failed)?;
        let rows = dump.stdout.take().map_or_else(Stdio::null, Stdio::from);
        std::thread::scope(|scope| {
            let dumped = scope.spawn(|| dump.wait_with_output());
            let restored = success("pg_restore", restore.stdin(rows).output());
            // That closes the pipe, so that pg_dump ends too.
            drop(restore);
            let dumped = dumped.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            match (restored, success("pg_dump", dumped)) {
                (Err(first), Err(second)) => {
                    Err(Error::Refused(vec![first.to_string(), second.to_string()]))
                }
                (restored, dumped) => restored.and(dumped).map(drop),
            }
        })
    })
    .await
}
