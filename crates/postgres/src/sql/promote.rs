//! Promotes a standby to exactly the granted timeline (rule R9).

use std::fs::OpenOptions;
use std::time::Duration;

use quorate_core::{Lsn, TimelineId};
use rustix::fs::OFlags;
use rustix::process::{Pid, Signal, kill_process};

use super::{Admin, field, need};
use crate::base::files::open_or_make;
use crate::base::limits::PROMOTE_POLL;
use crate::base::{Error, procfs};
use crate::process::work::Patience;
use crate::wal::timelines;

/// The result of a promotion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Promoted {
    /// The new timeline: the granted one.
    pub tli: TimelineId,
    /// The position where it forks from its parent.
    pub fork_lsn: Lsn,
    /// The first transaction id that this writer may use, with its epoch. It is read as soon as
    /// recovery is over, before any client can connect.
    pub next_xid: u64,
}

impl Admin {
    /// Reserves every lower timeline, promotes, and waits until recovery is over.
    ///
    /// PostgreSQL first replays all received WAL, which takes longer on a standby that lags. If
    /// this fails or is cancelled, the server must be stopped, because it may still become a
    /// writer.
    ///
    /// # Errors
    /// [`Error::Promote`] when the server is no standby, the timeline already exists, or PostgreSQL
    /// chose another one; [`Error::Stalled`], [`Error::Connect`], [`Error::Sql`], [`Error::Io`].
    pub async fn promote(&self, target: TimelineId, within: Duration) -> Result<Promoted, Error> {
        let refuse = |reason: String| Error::Promote { target: target.0, reason };
        if target.0 < 2 || timelines::is_taken(&self.options.data_dir, target) {
            return Err(refuse("this timeline already exists".to_owned()));
        }
        // PostgreSQL removes this file at the end of recovery.
        if !self.options.data_dir.join("standby.signal").exists() {
            return Err(refuse("the server is already a primary".to_owned()));
        }
        let options = self.options.clone();
        let reserve = move || timelines::reserve(&options, target);
        tokio::task::spawn_blocking(reserve).await.map_err(|err| refuse(err.to_string()))??;
        self.signal_promotion()?;
        let (tli, next_xid) = self.wait_promoted(within).await?;
        self.promoted(target, tli, next_xid)
    }

    /// Does what `pg_ctl promote` does. A statement could wait for a lock that the lost writer held,
    /// and that only the promotion releases.
    fn signal_promotion(&self) -> Result<(), Error> {
        let dir = &self.options.data_dir;
        let postmaster = procfs::postmaster_of(dir).and_then(Pid::from_raw);
        let postmaster = postmaster.ok_or(Error::NotRunning("it has no postmaster".to_owned()))?;
        let (file, owner) = (dir.join("promote"), self.options.run_as.as_ref());
        open_or_make(&file, OpenOptions::new().write(true), OFlags::empty(), owner)
            .map_err(Error::io("make", &file))?;
        kill_process(postmaster, Signal::USR1)
            .map_err(|errno| Error::io("signal the server in", dir)(errno.into()))
    }

    /// The result of a server's promotion of itself when it started. The server must already accept
    /// connections.
    ///
    /// # Errors
    /// As [`Admin::promote`].
    pub async fn self_promoted(
        &self,
        target: TimelineId,
        within: Duration,
    ) -> Result<Promoted, Error> {
        let (tli, next_xid) = self.wait_promoted(within).await?;
        self.promoted(target, tli, next_xid)
    }

    fn promoted(
        &self,
        target: TimelineId,
        tli: TimelineId,
        next_xid: u64,
    ) -> Result<Promoted, Error> {
        let refuse = |reason: String| Error::Promote { target: target.0, reason };
        if tli != target {
            return Err(refuse(format!("the server chose timeline {tli}")));
        }
        let fork = timelines::forks(&self.options.data_dir, tli)?.last().map(|(_, lsn)| *lsn);
        let fork_lsn =
            fork.ok_or_else(|| refuse("the new timeline's history file is empty".to_owned()))?;
        Ok(Promoted { tli, fork_lsn, next_xid })
    }

    async fn wait_promoted(&self, within: Duration) -> Result<(TimelineId, u64), Error> {
        let sql = "SELECT CASE WHEN NOT pg_is_in_recovery() \
             THEN pg_walfile_name(pg_current_wal_insert_lsn()) END";
        // No transaction of this writer has ended yet, so the snapshot's end is the next id. A
        // snapshot from before the end of recovery could miss the last replayed transactions, so
        // this is a second query.
        let next = "SELECT pg_snapshot_xmax(pg_current_snapshot())";
        let mut patience = Patience::new(&self.options, "the promotion", within);
        loop {
            let file = match self.vitals.row("report whether its promotion has finished", sql).await
            {
                Err(error) if error.is_locked() => None,
                row => field::<String>(&row?, 0, "a WAL file name")?,
            };
            if let Some(file) = file {
                let bad = || Error::Unreadable { what: "a WAL file name", value: file.clone() };
                let tli = timelines::of_file_name(&file).ok_or_else(bad)?;
                let row = self.vitals.row("report its next transaction ID", next).await?;
                return Ok((tli, need(&row, 0, "the next transaction ID")?));
            }
            patience.check().await?;
            tokio::time::sleep(PROMOTE_POLL).await;
        }
    }
}
