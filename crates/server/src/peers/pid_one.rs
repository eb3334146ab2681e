//! The duties of a container's first process.
//!
//! The kernel ignores signals to process 1 unless it has a handler, and makes it the parent of all
//! orphans. A node cannot wait for unknown children, because it would take the exit codes of its
//! own. So process 1 runs the node as its child, forwards signals to it, and reaps.

use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, wait};
use tokio::signal::unix::{SignalKind, signal};

/// A shell reports the death by a signal as this number plus the signal's.
const KILLED: i32 = 128;

/// Returns at once unless this is process 1. Otherwise runs the same command as a child, and exits
/// with the child's exit code.
pub(crate) async fn supervise_if_first() -> Result<()> {
    if !getpid().is_init() {
        return Ok(());
    }
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut deaths = signal(SignalKind::child())?;
    let mut words = std::env::args_os();
    let program = std::env::current_exe().context("cannot find this program: mount /proc")?;
    let child = Command::new(program).arg0(words.next().unwrap_or_default()).args(words).spawn();
    let node = Pid::from_child(&child.context("cannot start the node's process")?);
    loop {
        tokio::select! {
            _ = terminate.recv() => { let _ = kill_process(node, Signal::TERM); },
            _ = interrupt.recv() => { let _ = kill_process(node, Signal::TERM); },
            _ = deaths.recv() => {}
        }
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            if pid == node {
                std::process::exit(match status.terminating_signal() {
                    // A node that still waits has nothing to finish, and no handler.
                    Some(signal) if signal == Signal::TERM.as_raw() => 0,
                    Some(signal) => KILLED + signal,
                    None => status.exit_status().unwrap_or(1),
                });
            }
        }
    }
}
