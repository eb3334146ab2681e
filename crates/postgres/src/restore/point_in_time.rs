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
use quorate_wal::{Dropping, Found, Goal, Searched, Stop, Time};

use crate::base::files::remove_tree;
use crate::base::limits::{FETCH_PAUSE, FETCH_TRIES, PAUSE_MAX, READY_POLL};
use crate::base::target::Target;
use crate::base::{Error, ServerOptions};
use crate::restore::fetched_wal::{fetch, writers_end};
use crate::restore::recovery;
use crate::restore::recovery::{Past, Setup};
use crate::sql::{Admin, PastSpan};
use crate::transfer::clone::copy;
use crate::wal::controldata;
use crate::wal::wal_search::WalFiles;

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

/// The copy of a delayed standby.
#[derive(Debug, Clone)]
pub struct RolledForward {
    /// The running server.
    pub past: Past,
    /// Whether it has all commits that the standby has: none came at or after the moment.
    pub all: bool,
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
) -> Result<RolledForward, Error> {
    let admin = Admin::new(Arc::new(of.clone()));
    hold(&admin).await?;
    let mut span = admin.past_span(target).await?;
    let streams = admin.probe().await?.walreceiver.is_some();
    // The reported end is a moment old.
    let end = match end.filter(|_| !streams) {
        Some(heard) => Some(writers_end(of).await.unwrap_or(heard)),
        None => end,
    };
    if let Some(end) = end.filter(|_| streams) {
        span = received(&admin, target, span, end).await?;
    }
    let missing = end.filter(|end| *end > span.received);
    if let Some(end) = missing {
        span.reach(target, end);
    }
    span.check(target)?;
    let options = recovery::home_like(of, into);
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
    let segment_bytes = controldata::read(of).await?.segment_bytes;
    let wal = WalFiles::open(of, log_dir(into), later.timeline, segment_bytes)?;
    let searched = wal.search(span.goal(target), span.replayed)?;
    let stop = stop(target, &searched, later.lacks).or_else(|refusal| {
        remove_tree(into)?;
        Err(refusal)
    })?;
    let log = |done, total| progress(Stage::Copying(done, total));
    let sources = crate::sql::tablespaces::of_server(&of.run_dir).await?.into_iter().enumerate();
    let space = |n: usize| into.join("tablespaces").join(n.to_string());
    let places: Vec<_> = sources.map(|(n, source)| (source.place, space(n))).collect();
    copy(&options, &of.run_dir, (&options.data_dir, "none", &[]), &places, log).await?;
    for new in searched.created.iter().filter(|new| new.at < stop.end && !new.location.is_empty()) {
        wal.relocate(new, &options, &into.join("tablespaces").join(format!("oid-{}", new.oid)))?;
    }
    let restore = restore_command(&wal.fetched, &wal.own)?;
    let setup = Setup {
        last_record: stop.record,
        timeline: later.timeline,
        restore_command: &restore,
        retry: "1s",
        because: "This directory is a copy of a delayed standby.",
    };
    recovery::configure(&options, &setup, &[])?;
    crate::wal::prepared_files::remove_later(&options, &[&wal.fetched, &wal.own])?;
    recovery::control(&options, "start").await?;
    let replaying = |at| progress(Stage::Replaying(at, stop.end));
    let past = recovery::replay(options, None, |_| Ok(true), replaying).await?.ending_at(&stop);
    remove_tree(&log_dir(into))?;
    Ok(RolledForward { past, all: searched.found.is_none() })
}

/// Gives a standby that streams a moment to receive the writer's WAL up to `end`.
async fn received(
    admin: &Admin,
    target: &Target,
    mut span: PastSpan,
    end: Lsn,
) -> Result<PastSpan, Error> {
    for _ in 1..FETCH_TRIES {
        if span.received >= end {
            break;
        }
        tokio::time::sleep(FETCH_PAUSE).await;
        span = admin.past_span(target).await?;
    }
    Ok(span)
}

/// Where the copy's replay ends. `lacks` is the reason why later WAL may be missing.
fn stop(target: &Target, searched: &Searched, lacks: Option<String>) -> Result<Stop, Error> {
    let refused = |reason: String, hint| Err(Error::Past { reason, hint });
    let last = searched.last.stop.map_or(String::new(), |Stop { end, last_commit, .. }| {
        let time = last_commit.map_or(String::new(), |at| format!(", the commit at {at}"));
        format!(". Its last moment is {end}{time}")
    });
    let absent = |what: String| {
        let reason = format!("the WAL that this standby has not replayed has no {what}{last}");
        refused(reason, "Check the target, or restore a backup for an earlier moment.")
    };
    let Found { stop, dropping, .. } = match (&searched.found, target, lacks) {
        (Some(found), ..) => found,
        (None, _, Some(why)) => {
            let reason = format!("this standby lacks the latest WAL, because {why}{last}");
            return refused(reason, "Choose that moment, or try again when there is a writer.");
        }
        (None, Target::Time(_), None) => &searched.last,
        (None, Target::Xid(xid), None) => return absent(format!("end of transaction {xid}")),
        (None, Target::Name(name), None) => return absent(format!("restore point {name}")),
        (None, Target::Lsn(at), None) => return absent(format!("position {at}")),
    };
    match (stop, dropping) {
        (Some(stop), None) => Ok(*stop),
        (_, Some(Dropping { statement, before: Some(before), .. })) => refused(
            format!(
                "a {statement} had begun at that moment. The last moment before it is {}",
                before.end
            ),
            "Choose that position.",
        ),
        // A standby delays only commits.
        (_, Some(Dropping { statement, before: None, .. })) => refused(
            format!("this standby has replayed the part of a {statement} that removes the files"),
            "PostgreSQL does not delay that part: restore a backup with `quorate restore`.",
        ),
        (None, None) => refused(
            "this standby has replayed beyond the requested moment".to_owned(),
            "The standby's older data is gone: choose a later moment, or restore a backup.",
        ),
    }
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
    /// The target, with the time as PostgreSQL has read it.
    fn goal(&self, target: &Target) -> Goal {
        match target {
            Target::Time(_) => Goal::Time(Time(self.time.unwrap_or_default())),
            // The WAL has transaction IDs without their epoch.
            Target::Xid(xid) => Goal::Transaction(*xid as u32),
            Target::Lsn(lsn) => Goal::Position(*lsn),
            Target::Name(name) => Goal::Point(name.clone()),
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
