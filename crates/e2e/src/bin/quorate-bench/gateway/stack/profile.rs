//! Where the host's processor time goes during a run, by the jobs of its processes.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use quorate_e2e::process;
use rustix::process::{Pid, getpid};

use crate::gateway::meter::{GATEWAY_THREADS, machine, threads};

/// A share of the work, with the kernel's time for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    Client,
    /// HAProxy and PgBouncer, or the gateways' threads.
    Proxies,
    /// The primary's processes, without its WAL senders.
    Primary,
    WalSenders,
    /// Quorate's other threads there, which also serve the sessions of other gateways.
    WritersNode,
    OtherNodes,
    Standbys,
}

/// The names of a profile's figures. The first are in the order of [`Job`].
pub(super) const COLUMNS: [&str; 10] = [
    "client, µs",
    "proxies",
    "primary",
    "WAL senders",
    "writer's node",
    "other nodes",
    "standbys",
    "whole host",
    "context switches",
    "host busy, %",
];

/// A figure for each of [`COLUMNS`].
pub(super) type Profile = [f64; COLUMNS.len()];

/// The processes of one contender.
#[derive(Default)]
pub(super) struct Processes {
    /// PostgreSQL's data directories.
    pub(super) servers: Vec<PathBuf>,
    pub(super) proxies: Vec<Pid>,
    pub(super) nodes: Vec<Pid>,
    pub(super) writer: Option<Pid>,
}

/// Their clocks at one moment.
pub(super) struct Clocks {
    at: Instant,
    /// By process, so that one which ends takes nothing from the others.
    jobs: BTreeMap<(Job, i32), Duration>,
    host: Duration,
    switches: u64,
}

impl Processes {
    pub(super) fn read(&self) -> Result<Clocks> {
        let mut jobs = BTreeMap::new();
        let mut add = |job, pid: Pid, time| jobs.insert((job, pid.as_raw_pid()), time);
        let whole = |pid| threads(pid, "").unwrap_or_default();
        add(Job::Client, getpid(), process::usage(getpid())?.reaped);
        for &pid in &self.proxies {
            add(Job::Proxies, pid, whole(pid));
        }
        for &pid in &self.nodes {
            let gateway = threads(pid, GATEWAY_THREADS).unwrap_or_default();
            let job = if self.writer == Some(pid) { Job::WritersNode } else { Job::OtherNodes };
            add(Job::Proxies, pid, gateway);
            add(job, pid, process::usage(pid)?.cpu.saturating_sub(gateway));
        }
        for data in &self.servers {
            let pids = process::below(data);
            let is_standby = pids.iter().any(|pid| process::title(*pid).contains("walreceiver"));
            let server = if is_standby { Job::Standbys } else { Job::Primary };
            for pid in pids {
                let is_sender = process::title(pid).contains("walsender");
                add(if is_sender { Job::WalSenders } else { server }, pid, whole(pid));
            }
        }
        Ok(Clocks { at: Instant::now(), jobs, host: machine()?, switches: context_switches()? })
    }
}

impl Clocks {
    /// What each transaction has cost since an earlier reading.
    pub(super) fn since(&self, before: &Self, transactions: u64) -> Profile {
        let each = |time: Duration| time.as_secs_f64() * 1e6 / transactions as f64;
        let mut profile = Profile::default();
        let [jobs @ .., host, switches, busy] = &mut profile;
        for (key @ (job, _), time) in &self.jobs {
            let earlier = before.jobs.get(key).copied().unwrap_or_default();
            jobs[*job as usize] += each(time.saturating_sub(earlier));
        }
        let processors = std::thread::available_parallelism().map_or(1, usize::from) as f64;
        *host = each(self.host.saturating_sub(before.host));
        *switches = (self.switches - before.switches) as f64 / transactions as f64;
        *busy = 100.0 * *host / each(self.at - before.at) / processors;
        profile
    }
}

/// The host's context switches since its boot.
fn context_switches() -> Result<u64> {
    let text = std::fs::read_to_string("/proc/stat")?;
    let count = text.lines().find_map(|line| line.strip_prefix("ctxt "));
    Ok(count.context("/proc/stat has no line `ctxt`")?.parse()?)
}
