//! The past of a delayed standby: a copy of its server, recovered up to a moment that the standby has
//! not replayed yet.
//!
//! The standby itself never gets a target: at a target it would promote itself as soon as replay
//! was resumed. The copy is no part of the cluster. So an operator may read, promote or remove the
//! copy, and make another for another moment.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use quorate_core::{Lsn, TimelineId};

use crate::clone::copy;
use crate::fetched_wal::{fetch, writers_end};
use crate::files::remove_tree;
use crate::limits::{FETCH_PAUSE, FETCH_TRIES, PAUSE_MAX, READY_POLL};
use crate::recovery::{self, Setup, Target, Wal};
use crate::sql::{Admin, PastSpan};
use crate::{Error, ServerOptions, tablespaces};

/// The progress of [`roll_forward`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// The WAL that the standby has not got yet.
    Fetching,
    /// Bytes of the standby's files, and all of them.
    Copying(u64, u64),
    /// The copy's replay position, and the end of the WAL.
    Replaying(Lsn, Lsn),
}

/// A server that shows the past.
#[derive(Debug, Clone)]
pub struct Past {
    /// The server's directories and programs.
    pub options: ServerOptions,
    /// The end of the replayed WAL.
    pub replayed: Lsn,
    /// When the last replayed transaction committed.
    pub last_commit: Option<String>,
    /// Whether replay reached the end of the WAL before any target.
    pub all: bool,
    /// Why later WAL may be missing.
    pub lacks: Option<String>,
}

/// Copies the standby behind `of` into the new directory `into`, and replays up to a moment. The
/// copy then runs as a separate server, with `default_transaction_read_only` and a socket in
/// `into/run`. The standby's replay is paused meanwhile: the caller resumes it, also after a
/// failure.
///
/// `end` is the end of the writer's WAL, if known. WAL that the standby lacks is fetched from the
/// writer.
///
/// # Errors
/// [`Error::Past`] when the moment is not ahead of the standby, [`Error::Directory`] when `into` is
/// not new, [`Error::Tool`], [`Error::Sql`], [`Error::Timeout`].
pub async fn roll_forward(
    of: &ServerOptions,
    into: &Path,
    target: &Target,
    end: Option<Lsn>,
    mut progress: impl FnMut(Stage),
) -> Result<Past, Error> {
    let admin = Admin::new(Arc::new(of.clone()));
    hold(&admin).await?;
    let mut span = admin.past_span(target).await?;
    let streams = admin.probe().await?.walreceiver.is_some();
    // The reported end is a moment old.
    let end = match end.filter(|_| !streams) {
        Some(heard) => Some(writers_end(of).await.unwrap_or(heard)),
        None => end,
    };
    let missing = end.filter(|end| !streams && *end > span.received);
    if let Some(end) = missing {
        span.reach(target, end);
    }
    span.check(target)?;
    let options = recovery::home(of.install.clone(), of.run_as.clone(), into);
    recovery::settle(&options, into, span.size)?;
    let mut later = match missing {
        Some(end) => {
            progress(Stage::Fetching);
            later(of, into, target, end).await?
        }
        None => Later::default(),
    };
    if !streams && end.is_none() {
        later.lacks = Some("no writer is available to report its current WAL position".to_owned());
    }
    // WAL that was not fetched is read from the standby's directory.
    let log = |done, total| progress(Stage::Copying(done, total));
    let sources = tablespaces::of_server(&of.run_dir).await?.into_iter().enumerate();
    let space = |n: usize| into.join("tablespaces").join(n.to_string());
    let places: Vec<_> = sources.map(|(n, source)| (source.place, space(n))).collect();
    copy(&options, &of.run_dir, (&options.data_dir, "none", None), &places, log).await?;
    let restore = restore_command(&log_dir(into), &of.data_dir.join("pg_wal"))?;
    let setup = Setup {
        target: Some(&span.exact(target)),
        timeline: later.timeline,
        restore_command: &restore,
        retry: "1s",
        because: "This directory is a copy of a delayed standby.",
    };
    recovery::configure(&options, &setup, &[])?;
    recovery::control(&options, "start").await?;
    // The standby goes on receiving. A copy without a target would replay that, too.
    let wal = Wal { feed: |_| Ok(true), is_whole: true, end: &restore_histories(&restore) };
    let replaying = |at| progress(Stage::Replaying(at, span.received));
    let past = recovery::replay(options, true, wal, replaying).await?;
    remove_tree(&log_dir(into))?;
    Ok(Past { lacks: later.lacks, ..past })
}

/// The WAL that the standby has not got yet.
#[derive(Default)]
struct Later {
    /// The timeline in which it ends; `None` when nothing was fetched.
    timeline: Option<TimelineId>,
    lacks: Option<String>,
}

fn log_dir(into: &Path) -> PathBuf {
    into.join("log")
}

async fn later(of: &ServerOptions, into: &Path, target: &Target, end: Lsn) -> Result<Later, Error> {
    let log = log_dir(into);
    let mut fetched = fetch(of, &log, end).await;
    // The way to the writer may have changed with the writer, a moment ago.
    for _ in 1..FETCH_TRIES {
        if fetched.is_ok() {
            break;
        }
        remove_tree(&log)?;
        tokio::time::sleep(FETCH_PAUSE).await;
        fetched = fetch(of, &log, end).await;
    }
    match (fetched, target) {
        (Ok(newest), _) => Ok(Later { timeline: Some(newest), lacks: None }),
        // Without it there is no such moment.
        (Err(e), Target::Lsn(_)) => {
            remove_tree(into)?;
            Err(e)
        }
        // The moment may be in the WAL that is here all the same.
        (Err(e), Target::Time(_) | Target::Xid(_) | Target::Name(_)) => {
            // Half of a history would lead nowhere.
            remove_tree(&log)?;
            Ok(Later { timeline: None, lacks: Some(e.to_string()) })
        }
    }
}

/// Lets the standby replay nothing more. A commit that it holds back for its delay stays held back.
async fn hold(admin: &Admin) -> Result<(), Error> {
    admin.pause_replay(true).await?;
    let deadline = Instant::now() + PAUSE_MAX;
    while !admin.replay_is_held().await? {
        if Instant::now() > deadline {
            return Err(Error::Timeout { what: "pausing replay", after: PAUSE_MAX });
        }
        tokio::time::sleep(READY_POLL).await;
    }
    Ok(())
}

/// Copies a WAL file to the server that asks for it. The fetched WAL begins with a segment that the
/// standby has in part.
fn restore_command(fetched: &Path, log: &Path) -> Result<String, Error> {
    let (fetched, log) = (quoted(fetched)?, quoted(log)?);
    Ok(format!("cp {fetched}/%f \"%p\" || cp {log}/%f \"%p\""))
}

/// The same for a server that has all the WAL it is to replay: it still looks for its timeline's history.
fn restore_histories(restore: &str) -> String {
    format!("case %f in *.history) {restore};; *) false;; esac")
}

/// A directory as a shell reads it.
fn quoted(dir: &Path) -> Result<String, Error> {
    let text = dir.to_string_lossy();
    if text.contains(['"', '\'', '\\', '$', '`', '%']) {
        let reason = "has a shell metacharacter in its name".to_owned();
        return Err(Error::Directory { path: dir.to_owned(), reason });
    }
    Ok(format!("\"{text}\""))
}

impl PastSpan {
    /// The target with a time that does not depend on the server's time zone, nor on when it is read.
    fn exact(&self, target: &Target) -> Target {
        match (target, &self.time) {
            (Target::Time(_), Some(time)) => Target::Time(time.clone()),
            (target, _) => target.clone(),
        }
    }

    /// Assumes that there will be WAL up to `end`.
    fn reach(&mut self, target: &Target, end: Lsn) {
        self.received = end;
        self.to_come = match target {
            Target::Lsn(lsn) => *lsn > end,
            Target::Time(_) | Target::Xid(_) | Target::Name(_) => self.to_come,
        };
    }

    /// Whether the moment is still ahead of the standby, and in the WAL that it has.
    fn check(&self, target: &Target) -> Result<(), Error> {
        let wrong = |reason: String, hint| Err(Error::Past { reason, hint });
        let last = match &self.last_commit {
            Some(at) => format!("{} ({at})", self.replayed),
            None => self.replayed.to_string(),
        };
        if self.passed {
            return wrong(
                format!("this standby has replayed beyond the requested moment, up to {last}"),
                "The standby's older data is gone: choose a later moment, or restore a backup.",
            );
        }
        if self.to_come {
            return wrong(
                match target {
                    Target::Time(_) => "the requested moment is in the future".to_owned(),
                    Target::Xid(_) | Target::Lsn(_) | Target::Name(_) => {
                        format!("this standby's WAL ends at {}", self.received)
                    }
                },
                "Choose an earlier moment.",
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_without_a_target_gets_histories_and_no_more_log() {
        let dir = tempfile::tempdir().unwrap();
        let [fetched, log] = ["fetched", "log"].map(|name| dir.path().join(name));
        std::fs::create_dir(&log).unwrap();
        let restore = restore_command(&fetched, &log).unwrap();
        let gets = |command: &str, name: &str| {
            std::fs::write(log.join(name), name).unwrap();
            let to = dir.path().join("restored");
            let command = command.replace("%f", name).replace("%p", to.to_str().unwrap());
            let mut shell = std::process::Command::new("/bin/sh");
            let ended = shell.arg("-c").arg(command).stderr(std::process::Stdio::null()).status();
            ended.unwrap().success() && std::fs::read_to_string(to).unwrap() == name
        };
        let (history, segment) = ("00000003.history", "000000030000000000000005");
        assert!(gets(&restore, history) && gets(&restore, segment));
        let restore = restore_histories(&restore);
        assert!(gets(&restore, history) && !gets(&restore, segment));
    }

    #[test]
    fn a_moment_that_is_not_ahead_is_refused() {
        let span = PastSpan {
            replayed: Lsn(10),
            received: Lsn(20),
            size: 0,
            last_commit: Some("2026-11-30 14:00:00+00".to_owned()),
            time: None,
            passed: false,
            to_come: false,
        };
        assert!(span.check(&Target::Lsn(Lsn(15))).is_ok());
        let passed = PastSpan { passed: true, ..span.clone() };
        let error = passed.check(&Target::Lsn(Lsn(5))).unwrap_err();
        assert_eq!(
            error.to_string(),
            "this standby has replayed beyond the requested moment, up to 0/A \
             (2026-11-30 14:00:00+00)"
        );
        let mut early = PastSpan { to_come: true, ..span };
        assert!(early.check(&Target::Time("tomorrow".to_owned())).is_err());
        let late = Target::Lsn(Lsn(50));
        assert!(early.check(&late).is_err());
        early.reach(&late, Lsn(60));
        assert!(early.check(&late).is_ok(), "the writer has that");
    }
}
