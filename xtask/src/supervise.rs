//! `cargo xtask supervise`: runs a command, and leaves none of its processes behind.
//!
//! A test's servers have process groups of their own, and outlive a test that is killed. This process
//! adopts them. Its input closes when the caller wants it to stop, and also when the caller dies.

use std::fs;
use std::io;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, wait};

/// Time for a test's guards to remove its files after its end.
const GRACE: Duration = Duration::from_secs(2);
/// A process that waits for a dead disk cannot be killed.
const KILL_WAIT: Duration = Duration::from_secs(30);
/// Pause between two looks for processes that have ended.
const LOOK: Duration = Duration::from_millis(20);

/// Fails if the command does, or is stopped.
pub fn supervise(words: &[String]) -> Result<()> {
    set_child_subreaper(Some(getpid()))?;
    let (program, args) = words.split_first().context("name a command")?;
    let child = Command::new(program).args(args).stdin(Stdio::null()).spawn();
    let child = Pid::from_child(&child.with_context(|| format!("cannot run {program}"))?);
    let input = std::thread::spawn(|| io::copy(&mut io::stdin(), &mut io::sink()));
    let status = loop {
        match wait(WaitOptions::NOHANG)? {
            Some((pid, status)) if pid == child => break status,
            Some(_) => continue,
            None if input.is_finished() => kill_process(child, Signal::KILL)?,
            None => {}
        }
        std::thread::sleep(LOOK);
    };
    end_orphans()?;
    if let Some(signal) = status.terminating_signal() {
        bail!("{program} was ended by signal {signal}");
    }
    ensure!(status.exit_status() == Some(0), "{program} failed");
    Ok(())
}

/// Kills only this process's own children. Theirs are then adopted, and follow.
fn end_orphans() -> Result<()> {
    let begun = Instant::now();
    // `wait` fails when no child is left.
    while let Ok(ended) = wait(WaitOptions::NOHANG) {
        if ended.is_some() {
            continue;
        }
        ensure!(begun.elapsed() < KILL_WAIT, "these processes do not end: {:?}", children()?);
        if begun.elapsed() > GRACE {
            for child in children()? {
                let _ = kill_process(child, Signal::KILL);
            }
        }
        std::thread::sleep(LOOK);
    }
    Ok(())
}

fn children() -> Result<Vec<Pid>> {
    let own = format!("\nPPid:\t{}\n", std::process::id());
    let is_child = |process: &fs::DirEntry| {
        fs::read_to_string(process.path().join("status")).is_ok_and(|status| status.contains(&own))
    };
    let pid = |process: fs::DirEntry| Pid::from_raw(process.file_name().to_str()?.parse().ok()?);
    Ok(fs::read_dir("/proc")?.flatten().filter(is_child).filter_map(pid).collect())
}
