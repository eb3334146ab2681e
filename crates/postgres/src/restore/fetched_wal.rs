//! Fetches WAL that a delayed standby has not received yet.
//!
//! PostgreSQL requests WAL only when it has replayed all it has. If a standby with a delay of an
//! hour loses its connection, it receives none for up to an hour. To show its data as of a recent
//! moment, Quorate fetches the missing WAL into a separate directory. The standby itself is not
//! affected.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_core::{Lsn, TimelineId};
use tokio::time::timeout;
use tokio_postgres::SimpleQueryMessage;

use crate::base::files::{make, private_dir};
use crate::base::limits::FETCH_CONNECT_SECONDS;
use crate::base::{Error, ServerOptions, tool};
use crate::sql::Remote;
use crate::wal::{controldata, timelines};

/// The ending that `pg_receivewal` gives to incomplete segments.
const PARTIAL: &str = "partial";

/// The directory of the socket through which this host copies data from the writer.
pub fn copy_dir(options: &ServerOptions) -> PathBuf {
    let mut name = options.relay_dir.file_name().unwrap_or_default().to_owned();
    name.push("-copy");
    options.relay_dir.with_file_name(name)
}

/// The present end of the writer's WAL.
///
/// # Errors
/// [`Error::Connect`], [`Error::Sql`], [`Error::Unreadable`], [`Error::Timeout`].
pub(crate) async fn writers_end(of: &ServerOptions) -> Result<Lsn, Error> {
    let asked = async {
        let writer = Remote::connect(&copy_dir(of), "quorate-past").await?;
        let answer = writer.client.simple_query("SELECT pg_current_wal_flush_lsn()").await;
        answer.map_err(|source| Error::Sql { action: "report the end of its WAL", source })
    };
    let after = Duration::from_secs(FETCH_CONNECT_SECONDS.into());
    let what = "the writer's answer";
    let answer = timeout(after, asked).await.map_err(|_| Error::Timeout { what, after })??;
    let end = answer.iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => row.get(0)?.parse().ok(),
        _ => None,
    });
    end.ok_or_else(|| Error::Unreadable {
        what: "the end of the writer's WAL",
        value: String::new(),
    })
}

/// Fetches the writer's WAL into a new directory, from the last segment that the server has up to
/// `end`. Returns the last timeline.
///
/// # Errors
/// [`Error::Tool`], also when the writer no longer has that WAL, [`Error::Io`],
/// [`Error::Unreadable`].
pub(crate) async fn fetch(of: &ServerOptions, into: &Path, end: Lsn) -> Result<TimelineId, Error> {
    let owner = of.run_as.as_ref();
    let bytes = controldata::read(of).await?.segment_bytes;
    private_dir(into, owner)?;
    // `pg_receivewal` starts at the newest segment in its directory, here an empty file.
    let first = timelines::newest_segment(&of.data_dir, bytes)?;
    make(&into.join(format!("{first}.{PARTIAL}")), owner, |_| Ok(()))?;
    let source = crate::base::options::conninfo(&copy_dir(of), "quorate-past");
    let mut command = tool::command(of, "pg_receivewal");
    command.arg("-D").arg(into);
    command.arg("-d").arg(format!("{source} connect_timeout={FETCH_CONNECT_SECONDS}"));
    // It stops after this position, and the writer may not have written `end` itself yet.
    let last = Lsn(end.0.saturating_sub(1));
    command.args(["-w", "--no-loop", "-E", &last.to_string()]).current_dir(into);
    tool::run(command, None, |_| {}).await?.success("pg_receivewal")?;
    let mut newest = TimelineId(1);
    for entry in fs::read_dir(into).map_err(Error::io("read", into))?.flatten() {
        let path = entry.path();
        if path.extension().is_some_and(|ending| ending == PARTIAL) {
            let whole = path.with_extension("");
            fs::rename(&path, &whole).map_err(Error::io("rename", &path))?;
        }
        let name = path.file_stem().and_then(|name| name.to_str()).unwrap_or_default();
        newest = newest.max(timelines::of_file_name(name).unwrap_or_default());
    }
    Ok(newest)
}
