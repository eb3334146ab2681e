//! Benchmarks. All print Markdown, with a description of the measurement and the machine.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Args, Parser, Subcommand};
use quorate_e2e::binary::Binary;

mod backup;
mod continuity;
mod delay;
mod demo;
mod distance;
mod failover;
mod gateway;
mod idle;
mod lag;
mod load;
mod regions;
mod scrub;
mod shards;
mod size;
mod streams;
mod suspicion;
mod table;
mod tables;
mod under_load;
mod watch;

/// Measures Quorate against real processes on this machine: `cargo xtask bench …`.
#[derive(Debug, Parser)]
#[command(name = "quorate-bench")]
struct Cli {
    #[command(subcommand)]
    bench: Bench,
}

/// The benchmark to run.
#[derive(Debug, Subcommand)]
pub(crate) enum Bench {
    /// Write pause and lost rows for each fault. With --cases: pause and recovery with data and
    /// work, also beside Patroni.
    Failover(failover::Options),
    /// For values of `suspect_after_ms`: the pause after a host is lost, and needless failovers.
    Suspicion(suspicion::Options),
    /// Pauses on loopback, the round trips of switchovers and logins, the forecast, idle traffic.
    Distance(distance::Options),
    /// Errors of Django and of single inserts in failovers, and an insert's processor time.
    Continuity(continuity::Options),
    /// Cost of the gateway, compared with PgBouncer and a direct connection to the same PostgreSQL.
    Gateway(gateway::Options),
    /// Processor time of proxy and PostgreSQL together for one statement, beside PgBouncer.
    Cost(gateway::cost::Options),
    /// Reads on three nodes at `fresh`, compared with `strong`, with and without a CPU quota.
    Reads(gateway::Options),
    /// Three nodes on disk, compared with HAProxy, PgBouncer and three PostgreSQL servers.
    Stack(gateway::stack::Options),
    /// The gateway's share of statements, logins and switchovers, among few and many tables.
    Size(size::Options),
    /// The relay that `gateway` compares with: it forwards bytes to this socket.
    #[command(hide = true)]
    PassBytes { server: PathBuf },
    /// Error of the reported replication lag under load, compared with PostgreSQL's figures.
    Lag(lag::Options),
    /// Archive, backup and restore, compared with pgBackRest on the same database.
    Backup(backup::Options),
    /// A restore of one table and an undo, compared with a whole restore, and with pgBackRest and pg_dump.
    Undo(backup::one_table::Options),
    /// Backup and restore with a distant bucket, compared with pgBackRest, and the cost of a second archive.
    Bucket(backup::bucket::Options),
    /// Apply speed, replication lag, memory and a join of regions, compared with a subscription.
    Regions(regions::Options),
    /// Speed, repair and memory of quorum tables, compared with dynalite.
    Tables(tables::Options),
    /// Writes with one, two and three workers of Citus, each with the same CPU quota.
    Shards(shards::Options),
    /// Speed, delay and memory of a change stream, compared with `pg_recvlogical`.
    Streams(streams::Options),
    /// From `quorate demo` to the first row written.
    Demo {
        #[command(flatten)]
        build: Build,
        /// Repetitions.
        #[arg(long, default_value_t = 3)]
        runs: usize,
    },
    /// Processor and memory of each node while nothing happens.
    Idle {
        #[command(flatten)]
        build: Build,
        /// Another `quorate`, whose cluster is measured at the same time.
        #[arg(long, value_name = "PROGRAM")]
        peer: Option<PathBuf>,
        /// Seconds to watch.
        #[arg(long, default_value_t = 40)]
        seconds: u64,
    },
    /// What a scraper and the page "Database" add to an idle writer with many databases or tables.
    Watch(watch::Options),
    /// Processor time and traffic of a scrub, its effect on TPC-B, and the pause of a writer's repair.
    Scrub(scrub::Options),
    /// Failovers (there should be none) while all processors are busy.
    CpuLoad {
        #[command(flatten)]
        build: Build,
        /// Minutes to watch.
        #[arg(long, default_value_t = 5)]
        minutes: u64,
    },
}

/// The programs to measure.
#[derive(Debug, Clone, Args)]
pub(crate) struct Build {
    /// Measure this binary instead of building one for release.
    #[arg(long)]
    bin: Option<PathBuf>,
    /// Directory of PostgreSQL's programs.
    #[arg(long)]
    bin_dir: Option<PathBuf>,
}

impl Build {
    /// The binary to measure. Builds it if necessary.
    pub(crate) fn binary(&self) -> Result<Binary> {
        if let Some(path) = &self.bin {
            return Binary::at(path.clone());
        }
        let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
        let root = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../..");
        let built = Command::new(cargo)
            .args(["build", "--release", "-p", "quorate"])
            .current_dir(&root)
            .status()
            .context("cannot run cargo")?;
        ensure!(built.success(), "the release build failed");
        let target =
            std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root.join("target"), PathBuf::from);
        Binary::at(target.join("release/quorate"))
    }
}

fn main() -> Result<()> {
    match Cli::parse().bench {
        Bench::Failover(options) => failover::run(&options),
        Bench::Suspicion(options) => suspicion::run(&options),
        Bench::Distance(options) => distance::run(&options),
        Bench::Continuity(options) => continuity::run(&options),
        Bench::Gateway(options) => gateway::run(&options),
        Bench::Cost(options) => gateway::cost::run(&options),
        Bench::Reads(options) => gateway::reads::run(&options),
        Bench::Stack(options) => gateway::stack::run(&options),
        Bench::Size(options) => size::run(&options),
        Bench::PassBytes { server } => gateway::bare::run(&server),
        Bench::Backup(options) => backup::run(&options),
        Bench::Undo(options) => backup::one_table::run(&options),
        Bench::Bucket(options) => backup::bucket::run(&options),
        Bench::Lag(options) => lag::run(&options),
        Bench::Regions(options) => regions::run(&options),
        Bench::Tables(options) => tables::run(&options),
        Bench::Shards(options) => shards::run(&options),
        Bench::Streams(options) => streams::run(&options),
        Bench::Demo { build, runs } => demo::run(&build.binary()?, build.bin_dir.as_deref(), runs),
        Bench::Idle { build, peer, seconds } => {
            let peer = peer.map(Binary::at).transpose()?;
            idle::run(&build, &build.binary()?, peer.as_ref(), Duration::from_secs(seconds))
        }
        Bench::Scrub(options) => scrub::run(&options),
        Bench::Watch(options) => watch::run(&options),
        Bench::CpuLoad { build, minutes } => {
            load::busy(&build, &build.binary()?, Duration::from_secs(60 * minutes))
        }
    }
}
