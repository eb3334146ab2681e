//! Promotes a standby to exactly the granted timeline (rule R9).

use std::time::Duration;

use quorate_core::{Lsn, TimelineId};

use super::{Admin, field, is_true, need};
use crate::limits::PROMOTE_POLL;
use crate::{Error, Patience, timelines};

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
        let options = self.options.clone();
        let reserve = move || timelines::reserve(&options, target);
        tokio::task::spawn_blocking(reserve).await.map_err(|err| refuse(err.to_string()))??;
        let row = self
            .questions
            .row("begin its promotion", "SELECT pg_is_in_recovery() AND pg_promote(false)")
            .await?;
        if !is_true(&row, 0) {
            return Err(refuse("the server is already a primary".to_owned()));
        }
        let (tli, next_xid) = self.wait_promoted(within).await?;
        self.promoted(target, tli, next_xid)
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
            let row = self.questions.row("report whether its promotion has finished", sql).await?;
            if let Some(file) = field::<String>(&row, 0, "a WAL file name")? {
                let bad = || Error::Unreadable { what: "a WAL file name", value: file.clone() };
                let tli = timelines::of_file_name(&file).ok_or_else(bad)?;
                let row = self.questions.row("report its next transaction ID", next).await?;
                return Ok((tli, need(&row, 0, "the next transaction ID")?));
            }
            patience.check().await?;
            tokio::time::sleep(PROMOTE_POLL).await;
        }
    }
}
