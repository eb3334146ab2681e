//! Detects a postmaster's death as early as its own backends do.
//!
//! When the postmaster dies, backends stop waiting for standbys. Their commits become visible to
//! other backends, although perhaps no copy holds them. These backends continue until they notice
//! the death themselves. So nothing that a backend answers after the death may reach a client.
//! Backends notice it by the end of a pipe that only the postmaster holds open. This module watches
//! the same pipe.

use std::fs::{self, File, OpenOptions};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::OFlags;
use rustix::process::{Pid, PidfdFlags, pidfd_open};

use crate::base::procfs;

/// Watches one postmaster.
#[derive(Debug)]
pub struct Lifeline {
    pid: i32,
    /// Reports the death slightly too late: the kernel closes a process's files before it marks it
    /// as ended.
    process: OwnedFd,
    /// The pipe; `None` when the system does not allow opening it, or when no backend exists yet.
    pipe: Option<File>,
}

/// One end of a pipe that a process has open.
#[derive(Debug, Clone, PartialEq, Eq)]
struct End {
    /// The number of the file descriptor.
    number: String,
    /// The pipe's name, such as `pipe:[4711]`.
    pipe: String,
    writes: bool,
}

impl Lifeline {
    /// Watches the process with this id; `None` when it does not exist.
    pub fn of(pid: i32) -> Option<Self> {
        let process = pidfd_open(Pid::from_raw(pid)?, PidfdFlags::empty()).ok()?;
        Some(Self { pid, process, pipe: death_pipe(pid) })
    }

    /// Whether it watches the pipe, and so detects the death as early as backends do.
    pub fn is_exact(&self) -> bool {
        self.pipe.is_some()
    }

    /// Keeps the pipe from ending, so that backends do not notice the postmaster's death while the
    /// result exists. Their commits then wait for standbys until Quorate kills them. `None` unless
    /// it [is exact](Self::is_exact).
    pub fn hide_death(&self) -> Option<OwnedFd> {
        let path = format!("/proc/self/fd/{}", self.pipe.as_ref()?.as_raw_fd());
        let flags = OFlags::NONBLOCK.bits() as i32;
        OpenOptions::new().write(true).custom_flags(flags).open(path).ok().map(OwnedFd::from)
    }

    /// The process that it watches.
    pub(crate) fn pid(&self) -> i32 {
        self.pid
    }

    /// Whether the postmaster is alive. This becomes false before any backend reacts to the death.
    pub fn is_alive(&self) -> bool {
        self.poll_with(self.process.as_fd()).is_some()
    }

    /// `None` unless the postmaster is alive. Otherwise whether `other` is readable, by the same
    /// system call.
    #[inline]
    pub(crate) fn poll_with(&self, other: BorrowedFd<'_>) -> Option<bool> {
        // Nobody writes to the pipe, so its only event is its end.
        let death = self.pipe.as_ref().map_or(self.process.as_fd(), AsFd::as_fd);
        let mut fds = [death, other].map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN));
        // If the state is unknown, no answer may pass.
        rustix::io::retry_on_intr(|| poll(&mut fds, Some(&Timespec::default()))).ok()?;
        fds[0].revents().is_empty().then(|| !fds[1].revents().is_empty())
    }
}

/// Opens the pipe by which backends learn of the postmaster's death. The postmaster has both ends
/// open, backends only the reading end. A backend that was just forked still has both.
fn death_pipe(postmaster: i32) -> Option<File> {
    let ends = pipes(postmaster);
    let reads = |e: &&End| !e.writes && ends.iter().any(|o| o.pipe == e.pipe && o.writes);
    let children: Vec<Vec<End>> = procfs::processes()
        .into_iter()
        .filter(|p| p.parent == postmaster)
        .map(|p| pipes(p.pid))
        .filter(|ends| !ends.is_empty())
        .collect();
    let shared = |e: &&End| {
        let has =
            |child: &Vec<End>, writes| child.iter().any(|o| o.pipe == e.pipe && o.writes == writes);
        children.iter().any(|c| has(c, false) && !has(c, true))
    };
    let end = ends.iter().filter(reads).find(shared)?;
    let path = format!("/proc/{postmaster}/fd/{}", end.number);
    let flags = OFlags::NONBLOCK.bits() as i32;
    OpenOptions::new().read(true).custom_flags(flags).open(path).ok()
}

fn pipes(pid: i32) -> Vec<End> {
    let Ok(entries) = fs::read_dir(format!("/proc/{pid}/fd")) else { return Vec::new() };
    entries.flatten().filter_map(|entry| end(&entry.path())).collect()
}

fn end(path: &Path) -> Option<End> {
    let pipe = fs::read_link(path).ok()?.to_str()?.to_owned();
    // The link's own permissions show how the file was opened.
    let mode = fs::symlink_metadata(path).ok()?.permissions().mode();
    let number = path.file_name()?.to_str()?.to_owned();
    pipe.starts_with("pipe:").then_some(End { number, pipe, writes: mode & 0o200 != 0 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_without_a_pipe_is_watched_until_it_ends() {
        let mut child = std::process::Command::new("sleep").arg("600").spawn().unwrap();
        let line = Lifeline::of(child.id().cast_signed()).unwrap();
        assert!(line.is_alive());
        assert!(!line.is_exact(), "it has no pipe of its own");
        child.kill().unwrap();
        while line.is_alive() {
            std::thread::yield_now();
        }
        child.wait().unwrap();
        assert!(!line.is_alive());
    }
}
