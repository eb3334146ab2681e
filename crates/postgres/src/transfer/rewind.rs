//! Lets a diverged data directory continue from the writer, with `pg_rewind`.

use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Command;

use quorate_core::{Lsn, TimelineId};
use tokio_postgres::SimpleQueryMessage;

use crate::base::file_systems::FileSystems;
use crate::base::files::remove;
use crate::base::{Error, ServerOptions, tool};
use crate::datadir::conf::Settings;
use crate::datadir::contents::replace_signal;
use crate::datadir::{conf, tablespaces};
use crate::sql::Remote;
use crate::transfer::clone::parse_progress;
use crate::wal::redo::SavedWal;
use crate::wal::{controldata, timelines};

/// The result of a rewind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rewound {
    /// The directory now continues from the source.
    Done,
    /// The directory had not diverged.
    NotRequired,
}

/// Checks whether a stopped server can be rewound to the writer behind `conn_dir`. The server's
/// data stays usable. Call this right before [`rewind_from`].
///
/// # Errors
/// [`Error::RewindFailed`] when it cannot be rewound, [`Error::Connect`] and [`Error::Sql`] when
/// the writer does not answer, [`Error::Tool`] when this host lacked a resource to replay the
/// server's WAL.
pub async fn try_rewind(options: &ServerOptions, conn_dir: &Path) -> Result<(), Error> {
    let writers_timeline = checkpointed_timeline(conn_dir).await?;
    let control = controldata::read(options).await?;
    let own_timeline = timelines::held(&options.data_dir, Lsn(u64::MAX), control.segment_bytes)?;
    // A standby's clean shutdown has recorded what `pg_rewind` needs, unless its last checkpoint is
    // on an earlier timeline. Recovery would replay the same WAL once more.
    let is_recorded = control.is_clean() && control.timeline == own_timeline;
    if is_recorded && plan_rewind(options, conn_dir).await?.is_none() {
        return Ok(());
    }
    if own_timeline != writers_timeline {
        tracing::info!("replaying the local WAL once more, so that pg_rewind finds its end");
        let outcome = finish_recovery(options).await?;
        if !outcome.status.success() {
            if is_temporary(&outcome) {
                return outcome.success("postgres --single").map(drop);
            }
            // This data will be replaced by a copy of the writer's, so the writer must still
            // answer.
            checkpointed_timeline(conn_dir).await?;
            let output = format!("replay of the local WAL failed: {}", outcome.output);
            return Err(Error::RewindFailed { status: outcome.status.to_string(), output });
        }
    }
    let ended = plan_rewind(options, conn_dir).await?;
    let Some(outcome) = ended.filter(|outcome| !outcome.status.success()) else { return Ok(()) };
    // The writer may have failed instead: then this returns its error.
    checkpointed_timeline(conn_dir).await?;
    let status = outcome.status.to_string();
    Err(Error::RewindFailed { status, output: outcome.output })
}

/// Runs `pg_rewind` without changes. Returns its outcome if it fails, or finds nothing to rewind.
///
/// It is ended once it has read the local WAL and listed the files. It would go on to fetch them
/// all, only to discard them.
async fn plan_rewind(
    options: &ServerOptions,
    conn_dir: &Path,
) -> Result<Option<tool::Outcome>, Error> {
    let planned = tokio::sync::Notify::new();
    let trial = tool::run(rewind(options, conn_dir, &["--dry-run"]), None, |line| {
        if line.contains("need to copy") {
            planned.notify_one();
        }
    });
    tokio::select! {
        biased;
        () = planned.notified() => Ok(None),
        outcome = trial => outcome.map(Some),
    }
}

/// Lets a stopped server replay all its WAL, and records the WAL's last timeline in its control
/// file.
///
/// `pg_rewind` takes the timeline from the last checkpoint. If a writer is lost soon after its
/// promotion, this checkpoint is older than the promotion, because the next one takes minutes.
/// `pg_rewind` would then miss the fork.
async fn finish_recovery(options: &ServerOptions) -> Result<tool::Outcome, Error> {
    // Single-user recovery refuses to be a standby.
    remove(&options.data_dir.join("standby.signal"))?;
    let mut command = tool::command(options, "postgres");
    command.arg("--single").arg("-D").arg(&options.data_dir);
    // `pg_rewind` needs the WAL from before the fork.
    command.args(["-c", "wal_keep_size=2147483647MB"]);
    // `is_temporary` reads the messages.
    command.args(["-c", "lc_messages=C", "template1"]);
    command.current_dir(&options.data_dir);
    tool::run(command, None, |_| {}).await
}

/// Messages of a server that failed for a temporary reason outside its data.
const TEMPORARY: [&str; 9] = [
    "No space left on device",
    "Disk quota exceeded",
    "Cannot allocate memory",
    "out of memory",
    "Too many open files",
    "Resource temporarily unavailable",
    "lock file \"postmaster.pid\" already exists",
    "is still in use",
    "due to administrator command",
];

/// Whether the next attempt may replay the same data: the server lacked a resource, or was ended.
fn is_temporary(outcome: &tool::Outcome) -> bool {
    // SIGINT, SIGKILL, SIGTERM. A server that panics ends itself with SIGABRT.
    let ended = matches!(outcome.status.signal(), Some(2 | 9 | 15));
    ended || TEMPORARY.iter().any(|message| outcome.output.contains(message))
}

/// Has a row unless the server's last checkpoint is on the timeline that it writes.
const NEEDS_CHECKPOINT: &str = "SET search_path = pg_catalog; SELECT FROM pg_control_checkpoint() \
    WHERE CASE WHEN pg_is_in_recovery() THEN true \
    ELSE left(redo_wal_file, 8) <> left(pg_walfile_name(pg_current_wal_insert_lsn()), 8) END";

/// The timeline on which the server behind a socket writes, once a checkpoint has recorded it:
/// PostgreSQL 15's `pg_rewind` reads it from the control file (R14). A needless checkpoint would cost
/// a busy writer many full-page writes.
async fn checkpointed_timeline(conn_dir: &Path) -> Result<TimelineId, Error> {
    let writer = Remote::connect(conn_dir, "quorate-rewind").await?;
    let asked = async {
        let needs = writer.client.simple_query(NEEDS_CHECKPOINT).await?;
        if needs.iter().any(|message| matches!(message, SimpleQueryMessage::Row(_))) {
            writer.client.batch_execute("CHECKPOINT").await?;
        }
        let sql = "SELECT timeline_id FROM pg_catalog.pg_control_checkpoint()";
        writer.client.simple_query(sql).await
    };
    let answer = asked.await;
    let answer = answer.map_err(|source| Error::Sql { action: "report its timeline", source })?;
    let timeline = answer.iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => row.get(0)?.parse().ok().map(TimelineId),
        _ => None,
    });
    let value = "no number".to_owned();
    timeline.ok_or(Error::Unreadable { what: "the writer's timeline", value })
}

/// `pg_rewind` to the server behind a socket.
fn rewind(options: &ServerOptions, conn_dir: &Path, more: &[&str]) -> Command {
    let mut command = tool::command(options, "pg_rewind");
    command.arg("--target-pgdata").arg(&options.data_dir).arg("--progress").args(more);
    let source = crate::base::options::conninfo(conn_dir, "quorate-rewind");
    command.arg("--source-server").arg(format!("{source} dbname=postgres"));
    command.current_dir(&options.data_dir);
    command
}

/// Makes the diverged directory of a stopped server continue from the writer behind `conn_dir`.
/// This must be the writer of the promised term, after a checkpoint on its new timeline (rule R14).
/// If the server had crashed, `pg_rewind` first completes its recovery. `progress` receives the
/// bytes done, and all bytes.
///
/// # Errors
/// [`Error::RewindFailed`] when `pg_rewind` fails or would harm another server of this host. The
/// directory may then be unusable: clone the server again.
pub async fn rewind_from(
    options: &ServerOptions,
    settings: &Settings,
    conn_dir: &Path,
    mut progress: impl FnMut((u64, u64)),
) -> Result<Rewound, Error> {
    options.check()?;
    let sources = crate::sql::tablespaces::of_server(conn_dir).await.map_err(not_begun)?;
    let _claimed = tablespaces::claim(options, &sources).await.map_err(not_begun)?;
    // Single-user recovery refuses to be a standby.
    remove(&options.data_dir.join("standby.signal"))?;
    let saved = match controldata::read(options).await {
        Ok(control) => SavedWal::save(options, control.segment_bytes),
        Err(e) => Err(e),
    };
    let mut rewound = Rewound::Done;
    // With tablespaces, the rewind may write to a file system that the directory does not use yet.
    let file_systems = FileSystems::of(&options.data_dir).filter(|_| sources.is_empty());
    let no_sync = file_systems.as_ref().map(|_| "--no-sync");
    let outcome = tool::run(rewind(options, conn_dir, no_sync.as_slice()), None, |line| {
        if line.contains("no rewind required") {
            rewound = Rewound::NotRequired;
        }
        match parse_progress(line) {
            Some(bytes) => progress(bytes),
            None if line.contains("need to copy") => tracing::info!("{line}"),
            None => {}
        }
    })
    .await?;
    if !outcome.status.success() {
        let status = outcome.status.to_string();
        return Err(Error::RewindFailed { status, output: outcome.output });
    }
    if let Some(file_systems) = file_systems
        && let Err(error) = file_systems.flush().await
    {
        let status = "not flushed".to_owned();
        return Err(Error::RewindFailed { status, output: error.to_string() });
    }
    match saved.and_then(|saved| saved.restore(&options.data_dir)) {
        Ok(0) => {}
        Ok(files) => {
            tracing::info!(files, "restored WAL that the rewind removed: replay needs that WAL")
        }
        Err(e) => {
            tracing::warn!(
                error = %e,
                "cannot restore WAL that the rewind removed: replay needs that WAL from the writer"
            )
        }
    }
    SavedWal::clear(options);
    // `pg_rewind` copied the source's configuration files, too.
    conf::write(options, settings)?;
    replace_signal(&options.data_dir, options)?;
    Ok(rewound)
}

/// The error for a rewind that must not begin. Nothing was written yet, but the server must be
/// cloned instead.
fn not_begun(why: Error) -> Error {
    Error::RewindFailed { status: "not begun".to_owned(), output: why.to_string() }
}

#[cfg(test)]
mod tests {
    use std::process::ExitStatus;

    use super::*;

    #[test]
    fn only_a_failure_outside_the_data_is_tried_again() {
        let passes = |status, output: &str| {
            let status = ExitStatus::from_raw(status);
            is_temporary(&tool::Outcome { status, output: output.to_owned() })
        };
        let (exit, abort, kill) = (1 << 8, 6, 9);
        assert!(passes(kill, ""));
        let full = "FATAL:  could not write to file \"pg_wal/xlogtemp.7\": No space left on device";
        assert!(passes(exit, full));
        assert!(!passes(abort, "PANIC:  could not locate a valid checkpoint record"));
        assert!(!passes(exit, "FATAL:  could not access status of transaction 730"));
    }
}
