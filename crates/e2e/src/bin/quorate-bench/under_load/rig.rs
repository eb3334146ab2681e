//! A cluster of three small hosts with pgbench's tables.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_e2e::binary::Binary;
use quorate_e2e::{Cluster, local, postgres};

use super::Options;
use super::cgroups::{Cgroups, NODES};
use crate::Build;

/// The longest step: a copy, a statement, a pause, or the return of a node between two cases.
pub(super) const STEP_MAX: Duration = Duration::from_secs(1200);
/// Pause between two looks at the cluster. Each takes processor time from the load.
const LOOK: Duration = Duration::from_millis(500);
/// The size of pgbench's tables and indexes for each branch.
const BRANCH_MB: u64 = 15;
/// A standby with less WAL to replay has caught up.
const CAUGHT_UP_BYTES: u64 = 1 << 20;

pub(super) struct Rig<'a> {
    pub(super) cluster: Cluster,
    pub(super) options: &'a Options,
    /// Dropped after the cluster.
    cgroups: Cgroups,
    programs: PathBuf,
    stop: &'a AtomicBool,
}

/// How far the writer has written WAL, and each standby has replayed it.
pub(super) struct Positions {
    pub(super) at: Instant,
    pub(super) written: u64,
    pub(super) replayed: Vec<u64>,
}

impl Positions {
    pub(super) fn backlogs(&self) -> impl Iterator<Item = u64> {
        self.replayed.iter().map(|replayed| self.written.saturating_sub(*replayed))
    }
}

impl<'a> Rig<'a> {
    /// Starts the first node, without data.
    pub(super) fn start(
        build: &Build,
        binary: &Binary,
        options: &'a Options,
        base: &Path,
        stop: &'a AtomicBool,
    ) -> Result<Self> {
        ensure!(!stop.load(Ordering::Relaxed), "interrupted");
        let programs = build.bin_dir.clone().map_or_else(postgres::bin_dir, Ok)?;
        let cgroups = Cgroups::new(options.memory_mb, base)?;
        let binary = cgroups.confine(binary)?.with_env("QUORATE_SMALL", "false");
        let mut builder = Cluster::of(3).later(2).binary(binary).without_cables().below(base);
        for node in NODES {
            builder = builder.postgres_bin(node, &programs);
        }
        Ok(Self { cluster: builder.start()?, options, cgroups, programs, stop })
    }

    /// Loads the data, and lets the standbys copy it, which is quicker than its replay. Only then
    /// do the disks become slow.
    pub(super) fn fill(&mut self) -> Result<()> {
        let began = Instant::now();
        let mut pgbench = Command::new(self.programs.join("pgbench"));
        pgbench.args(["-i", "-q", "-U", "postgres", "-p", "5432", "-s"]);
        pgbench.arg(self.branches().to_string());
        pgbench.arg("-h").arg(self.cluster.node("n1")?.socket_dir()).arg("postgres");
        let output = pgbench.output().context("cannot run pgbench")?;
        ensure!(output.status.success(), "pgbench: {}", String::from_utf8_lossy(&output.stderr));
        let loaded = began.elapsed();
        self.cluster.join("n2")?;
        self.cluster.join("n3")?;
        let writer = self.cluster.node(&self.settle()?)?;
        let buffers = local::one(&writer.socket_dir(), "SHOW shared_buffers")?;
        let copied = began.elapsed() - loaded;
        eprintln!("loaded in {loaded:.0?}, copied in {copied:.0?}; shared_buffers is {buffers}");
        let Options { read_iops, read_mb, .. } = self.options;
        self.cgroups.limit_reads(self.cluster.dir(), *read_iops, read_mb * 1_000_000)
    }

    /// Applies `--replay-cpu-percent` to the present standbys, or lifts it.
    pub(super) fn limit_replay(&self, writer: &str, is_limited: bool) -> Result<()> {
        let Some(percent) = self.options.replay_cpu_percent else { return Ok(()) };
        let sql = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'startup'";
        self.cluster.others(writer).iter().try_for_each(|node| {
            let pid = local::one(&self.cluster.node(node)?.socket_dir(), sql)?;
            self.cgroups.limit_replay(node, &pid, is_limited.then_some(percent))
        })
    }

    /// pgbench's scale.
    pub(super) fn branches(&self) -> u64 {
        self.options.data_mb.div_ceil(BRANCH_MB).max(1)
    }

    /// Waits until the cluster is healthy and its standbys have caught up. Returns the writer.
    pub(super) fn settle(&self) -> Result<String> {
        self.wait("the standbys have caught up", || {
            let writer = self.cluster.healthy()?.writer?;
            let backlog = self.positions(&writer).ok()?.backlogs().max()?;
            (backlog < CAUGHT_UP_BYTES).then_some(writer)
        })
    }

    /// Waits until `condition` returns a value, unless the user interrupts the run.
    pub(super) fn wait<T>(
        &self,
        what: &str,
        mut condition: impl FnMut() -> Option<T>,
    ) -> Result<T> {
        let Options { before, after, patience, .. } = self.options;
        let within = STEP_MAX + Duration::from_secs(before + after + patience);
        let deadline = Instant::now() + within;
        loop {
            if let Some(found) = condition() {
                return Ok(found);
            }
            ensure!(!self.stop.load(Ordering::Relaxed), "interrupted");
            ensure!(Instant::now() < deadline, "waited {within:?} in vain until {what}");
            std::thread::sleep(LOOK);
        }
    }

    /// Asks PostgreSQL itself, so that the figures do not depend on the measured program.
    pub(super) fn positions(&self, writer: &str) -> Result<Positions> {
        let ask = |node: &str, function: &str| -> Result<u64> {
            let sql = format!("SELECT {function}() - '0/0'");
            Ok(local::one(&self.cluster.node(node)?.socket_dir(), &sql)?.parse()?)
        };
        let (written, at) = (ask(writer, "pg_current_wal_flush_lsn")?, Instant::now());
        let standbys = self.cluster.others(writer);
        let replayed = standbys.iter().map(|node| ask(node, "pg_last_wal_replay_lsn"));
        Ok(Positions { at, written, replayed: replayed.collect::<Result<_>>()? })
    }
}
