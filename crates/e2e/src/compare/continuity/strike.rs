//! The faults of the directed cases. Each stops the awaited requests at one point of their way:
//!
//! ```text
//! request ─▶ runs ─▶ commits ─▶ WAL reaches standbys ─▶ their feedback returns ─▶ answer
//!        ▲                   ▲                        ▲                        ▲
//!     a lock              LostWal                LostFeedback       LostAnswers (also the ID)
//! ```

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal};

use crate::cable::{Affected, Flow, Mode};
use crate::compare::rig::{APP, Rig};
use crate::wire::Session;
use crate::{limits, process};

/// Longest wait for the requests to reach their point. A gateway may keep some back.
const ARRIVAL_WAIT: Duration = Duration::from_secs(3);
/// Time for bytes that are on their way to reach a gateway.
const SETTLE: Duration = Duration::from_millis(300);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// The postmaster is killed.
    Crash,
    /// The same while the first standby's gateway is frozen, so that other clients come first.
    LateGateway,
    /// The same after the clients have cancelled their requests, whose processes are frozen.
    CrashAfterCancel,
    /// The process of the awaited request is killed, as for lack of memory.
    KilledProcess,
    /// An operator ends the sessions' processes, and the writer stays.
    Termination,
    /// The writer's host falls silent, as it does at the end of all faults below.
    HostLoss,
    LostWal,
    LostFeedback,
    LostAnswers,
    /// With the timing `async`, the standbys lack acknowledged commits.
    LostCommits,
}

impl Fault {
    /// Runs before anything else of a case.
    pub(super) fn prepare(self, rig: &Rig) -> Result<()> {
        if self == Self::LostCommits {
            set_timing(rig, "async")?;
            hold(rig, "wal", Mode::CUT)?;
        }
        Ok(())
    }

    /// Runs before the awaited requests are sent. Returns the session that locks `barrier`.
    pub(super) fn arm(self, rig: &Rig) -> Result<Session> {
        let mut locker = rig.direct(&rig.writer)?;
        match self {
            Self::LostWal => hold(rig, "wal", Mode::CUT)?,
            Self::LostFeedback => hold(rig, "wal", Mode { there: Flow::Hold, ..Mode::UP })?,
            Self::Crash
            | Self::CrashAfterCancel
            | Self::KilledProcess
            | Self::HostLoss
            | Self::LostAnswers => {
                locker.simple("BEGIN; LOCK barrier")?.ok()?;
            }
            Self::LateGateway | Self::Termination | Self::LostCommits => {}
        }
        Ok(locker)
    }

    /// Strikes once these sessions' requests have arrived, and returns when a writer serves again.
    pub(super) fn strike(
        self,
        rig: &mut Rig,
        mut locker: Session,
        first_owner: u32,
        awaiting: &[&Session],
    ) -> Result<()> {
        let awaited = awaiting.len();
        let mut writer = rig.direct(&rig.writer)?;
        let sessions = format!("FROM pg_stat_activity WHERE usename = '{APP}'");
        let waiting = format!("{sessions} AND wait_event IN ('relation', 'SyncRep')");
        wait_for_count(&mut writer, &waiting, awaited)?;
        if self == Self::LostAnswers {
            // Only now, because a gateway may need answers before it sends a request.
            hold(rig, "sql", Mode { back: Flow::Hold, ..Mode::UP })?;
            locker.simple("ROLLBACK")?.ok()?;
        }
        if matches!(self, Self::LostFeedback | Self::LostAnswers) {
            let rows = format!("FROM items WHERE owner >= {first_owner}");
            wait_for_count(&mut rig.direct(&rig.standbys()[0])?, &rows, awaited)?;
        }
        match self {
            Self::Termination => {
                let wait_ms = ARRIVAL_WAIT.as_millis();
                let sql = format!("SELECT pg_terminate_backend(pid, {wait_ms}) {sessions}");
                return writer.simple(&sql)?.ok().map(drop);
            }
            Self::KilledProcess => {
                let pid = writer.value(&format!("SELECT pid {waiting}"))?.parse()?;
                process::signal(Pid::from_raw(pid).context("no process")?, Signal::KILL);
            }
            Self::LateGateway => {
                rig.cluster.signal_quorate(&rig.standbys()[0], Signal::STOP)?;
                rig.cluster.kill_postmaster(&rig.writer)?;
            }
            Self::CrashAfterCancel => {
                let rows = writer.simple(&format!("SELECT pid {waiting}"))?.ok()?.rows().concat();
                let pids = rows.iter().flatten().filter_map(|pid| Pid::from_raw(pid.parse().ok()?));
                cancel_and_crash(rig, &pids.collect::<Vec<_>>(), awaiting)?;
            }
            Self::Crash => rig.cluster.kill_postmaster(&rig.writer)?,
            Self::HostLoss
            | Self::LostWal
            | Self::LostFeedback
            | Self::LostAnswers
            | Self::LostCommits => rig.cluster.host_gone(&rig.writer)?,
        }
        rig.cluster.wait_writer_after(rig.term).map(drop)
    }

    /// Runs after the other client's SQL.
    pub(super) fn release(self, rig: &Rig) -> Result<()> {
        if self == Self::LateGateway {
            rig.cluster.signal_quorate(&rig.standbys()[0], Signal::CONT)?;
        }
        Ok(())
    }

    /// Makes the cluster whole again.
    pub(super) fn mend(self, rig: &mut Rig) -> Result<()> {
        if rig.cluster.node(&rig.writer)?.pid().is_none() {
            rig.cluster.restart(&rig.writer)?;
        }
        rig.follow_writer()?;
        if self == Self::LostCommits {
            set_timing(rig, "quorum")?;
        }
        Ok(())
    }
}

/// The processes cannot report the cancel, so only the gateway knows of it.
fn cancel_and_crash(rig: &Rig, processes: &[Pid], sessions: &[&Session]) -> Result<()> {
    process::signal_all(processes, Signal::STOP);
    let cancelled = sessions.iter().try_for_each(|session| session.canceller()());
    sleep(SETTLE);
    let killed = rig.cluster.kill_postmaster(&rig.writer);
    process::signal_all(processes, Signal::KILL);
    cancelled.and(killed)
}

/// Sets the mode of one kind of stream that the standbys open to the writer.
fn hold(rig: &Rig, kind: &'static str, mode: Mode) -> Result<()> {
    for standby in rig.standbys() {
        rig.cluster.cable(&standby, &rig.writer)?.set_for(mode, Affected::Only([kind].into()));
    }
    Ok(())
}

fn set_timing(Rig { cluster, writer, .. }: &Rig, timing: &str) -> Result<()> {
    cluster.command_until_done(writer, &["config", "set", "timing", timing])?;
    cluster.wait_until(limits::RECOVER, "commits follow the new timing", || {
        let is_async = cluster.healthy()?.authority.rules.first()?.policy == "writer_only";
        (is_async == (timing == "async")).then_some(())
    })
}

fn wait_for_count(session: &mut Session, rows: &str, wanted: usize) -> Result<()> {
    let deadline = Instant::now() + ARRIVAL_WAIT;
    let count = format!("SELECT count(*) {rows}");
    while session.value(&count)?.parse::<usize>()? < wanted && Instant::now() < deadline {
        sleep(limits::POLL);
    }
    sleep(SETTLE);
    Ok(())
}
