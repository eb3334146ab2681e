//! Freezes a standby and reads its position (rule R3). That needs no statement but the probe.

use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use super::{Admin, Probe, WalReceiver};
use crate::base::limits::WALRECEIVER_POLL;
use crate::base::{Error, procfs};
use crate::wal::timelines;
use crate::wal::timelines::Position;

/// The end of a standby's WAL, or why it is not known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StandbyPosition {
    /// The end of all WAL on its disk.
    At(Position),
    /// It is not known yet, for this reason. Ask again.
    NotYet(&'static str),
}

impl Admin {
    /// Ends the walreceiver and waits until it has gone. Returns whether there was one. PostgreSQL
    /// starts a new one at once, so the caller must have closed the relay socket before.
    ///
    /// Changing `primary_conninfo` would not suffice: a standby whose replay is delayed does not
    /// read it.
    ///
    /// # Errors
    /// [`Error::Timeout`] when one is still there after `within`, [`Error::Connect`],
    /// [`Error::Sql`].
    pub async fn terminate_walreceiver(&self, within: Duration) -> Result<bool, Error> {
        let deadline = Instant::now() + within;
        let mut found = false;
        loop {
            let Some(WalReceiver { pid, .. }) = self.probe().await?.walreceiver else {
                return Ok(found);
            };
            found = true;
            // `pg_terminate_backend` ends only client backends.
            let ours = procfs::process(pid).is_some_and(|p| p.name == "postgres");
            if let Some(pid) = Pid::from_raw(pid).filter(|_| ours) {
                let _ = kill_process(pid, Signal::TERM);
            }
            if Instant::now() > deadline {
                return Err(Error::Timeout { what: "ending the walreceiver", after: within });
            }
            tokio::time::sleep(WALRECEIVER_POLL).await;
        }
    }

    /// Ends the sessions of all open transactions on a standby, because replay may wait for any of
    /// them. A reload of `max_standby_streaming_delay` would not reach a startup process that waits.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`].
    pub async fn end_standby_queries(&self) -> Result<usize, Error> {
        let sql = "SELECT pg_terminate_backend(pid) FROM pg_stat_get_activity(NULL) \
                   WHERE pg_is_in_recovery() AND backend_type = 'client backend' \
                   AND state <> 'idle' AND application_name <> 'quorate agent'";
        Ok(self.superuser().await.ask("end the queries that delay replay", sql).await?.rows.len())
    }

    /// The end of the WAL that this frozen standby has.
    ///
    /// Received WAL counts, replayed or not. If the server has received none since its start, the
    /// replayed position is the end only after replay of all local WAL. The startup process then
    /// waits for a stream, or between two attempts. A receive position proves the same, because
    /// PostgreSQL requests a stream only at this point.
    ///
    /// # Errors
    /// [`Error::Connect`], [`Error::Sql`], [`Error::Unreadable`], [`Error::Io`].
    pub async fn standby_position(&self) -> Result<StandbyPosition, Error> {
        // The wait event must be read before the position that it vouches for, so this takes two
        // queries.
        let before = self.probe().await?;
        let exhausted = before.is_exhausted();
        let connected = before.walreceiver.is_some_and(|receiver| receiver.status.is_some());
        let Probe { in_recovery, received, replayed, segment_bytes, .. } = self.probe().await?;
        if !in_recovery {
            return Ok(StandbyPosition::NotYet("the server is not a standby"));
        }
        if connected {
            return Ok(StandbyPosition::NotYet("the walreceiver is still connected"));
        }
        if received.is_none() && !exhausted {
            return Ok(StandbyPosition::NotYet("the server is still replaying its own WAL"));
        }
        let Some(lsn) = received.max(replayed) else {
            return Ok(StandbyPosition::NotYet("the server has replayed nothing yet"));
        };
        let dir = self.options.data_dir.clone();
        let read = move || {
            let tli = timelines::held(&dir, lsn, segment_bytes)?;
            Ok(Position { tli, lsn, forks: timelines::forks(&dir, tli)? })
        };
        tokio::task::spawn_blocking(read)
            .await
            .map_err(|err| Error::io("read", &self.options.data_dir)(std::io::Error::other(err)))?
            .map(StandbyPosition::At)
    }
}
