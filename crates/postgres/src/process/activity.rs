//! What the processes of a server do, by `/proc`. This tells a slow server from a hung one.

use std::time::Duration;

use crate::base::procfs;

/// One look at a postmaster and its children.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Activity {
    /// Whether one of them runs, or waits for a processor, the disk or memory.
    pub is_active: bool,
    /// The processor time of all of them since the server's start, also of those that have ended.
    pub used: Duration,
    /// Whether a login waits for a lock.
    pub has_blocked_login: bool,
}

/// Looks at a server. Blocks for a moment, as it reads a file for each process of the host.
pub fn activity(postmaster: i32) -> Activity {
    let mut processes = procfs::processes();
    processes.retain(|process| process.pid == postmaster || process.parent == postmaster);
    let ticks: u64 = processes.iter().map(|process| process.ticks).sum();
    Activity {
        is_active: processes.iter().any(|process| matches!(process.state, 'R' | 'D')),
        used: Duration::from_millis(ticks * 1000 / rustix::param::clock_ticks_per_second()),
        has_blocked_login: processes.iter().any(is_blocked_login),
    }
}

/// No timeout of a client applies so early, and no view shows the process. But PostgreSQL appends
/// "waiting" to its title.
fn is_blocked_login(process: &procfs::Process) -> bool {
    let title = || std::fs::read(format!("/proc/{}/cmdline", process.pid)).unwrap_or_default();
    let is_waiting = |title: &str| {
        let step = title.trim_end_matches(['\0', ' ']).strip_suffix(" waiting");
        step.is_some_and(|step| step.ends_with(" startup") || step.ends_with(" authentication"))
    };
    process.state == 'S' && is_waiting(&String::from_utf8_lossy(&title()))
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::time::Instant;

    use rustix::process::{Pid, Signal, kill_process};

    use super::*;

    fn wait_for(pid: i32, condition: impl Fn(Activity) -> bool) -> bool {
        let deadline = Instant::now() + Duration::from_secs(20);
        while !condition(activity(pid)) && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(10));
        }
        condition(activity(pid))
    }

    #[test]
    fn a_process_that_computes_is_active_until_it_is_frozen() {
        let mut child = Command::new("sh").args(["-c", "while :; do :; done"]).spawn().unwrap();
        let pid = child.id().cast_signed();
        let has_worked = wait_for(pid, |seen| seen.is_active && !seen.used.is_zero());
        kill_process(Pid::from_child(&child), Signal::STOP).unwrap();
        let is_still = wait_for(pid, |seen| !seen.is_active);
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(has_worked && is_still, "{has_worked} {is_still}");
    }
}
