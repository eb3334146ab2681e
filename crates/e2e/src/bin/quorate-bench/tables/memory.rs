//! Limits a process's memory and page cache, with a cgroup below the benchmark's own.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};
use rustix::process::Pid;

/// A cgroup for one process. Drop the `Limit` after the process has ended.
pub(super) struct Limit {
    dir: PathBuf,
    pid: i32,
}

impl Limit {
    pub(super) fn new(pid: Pid, bytes: u64) -> Result<Self> {
        let own = fs::read_to_string("/proc/self/cgroup")?;
        let (parent, file) = match own.lines().find_map(|line| line.split_once(":memory:")) {
            Some((_, path)) => (format!("/sys/fs/cgroup/memory{path}"), "memory.limit_in_bytes"),
            None => {
                (format!("/sys/fs/cgroup{}", own.trim().trim_start_matches("0::")), "memory.max")
            }
        };
        let pid = pid.as_raw_nonzero().get();
        let limit = Self { dir: PathBuf::from(parent).join(format!("quorate-bench-{pid}")), pid };
        fs::create_dir(&limit.dir)
            .and_then(|()| fs::write(limit.dir.join(file), bytes.to_string()))
            .and_then(|()| fs::write(limit.dir.join("cgroup.procs"), pid.to_string()))
            .with_context(|| {
                format!("cannot limit memory with {}: use --only speed", limit.dir.display())
            })?;
        Ok(limit)
    }

    /// The process's peak resident memory, in bytes.
    pub(super) fn peak(&self) -> Result<u64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid))?;
        let line = status
            .lines()
            .find_map(|line| line.strip_prefix("VmHWM:"))
            .context("the node has ended")?;
        Ok(line.trim().trim_end_matches(" kB").parse::<u64>()? * 1024)
    }
}

impl Drop for Limit {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.dir);
    }
}
