//! `failover --cases`: changes of the writer in a cluster that has data and work.
//!
//! Each program gets one cluster of three with sized settings, whose data exceeds a node's memory.
//! Its cases run in turn, and each begins when the standbys have replayed all WAL. A load and one
//! light writer use the gateway of a standby.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use anyhow::{Context, Result, ensure};
use clap::Args;
use quorate_e2e::attack::stop_at_interrupt;
use quorate_e2e::binary::Binary;
use quorate_e2e::{logs, sandbox};

use crate::Build;
use crate::table::{line, markdown};

mod case;
mod cgroups;
mod clients;
mod measure;
mod record;
mod report;
mod rig;

use case::Case;
use rig::Rig;

/// The options for data and work.
#[derive(Debug, Args)]
#[group(id = "under-load")]
#[command(next_help_heading = "With data and work (needs root and cgroup v1)")]
pub(crate) struct Options {
    /// Run these cases instead, separated by commas, such as `batch:kill,reads:switchover:x5:20s`.
    ///
    /// Loads: idle, tpcb, reads, batch, index. Events: kill (the writer's PostgreSQL), switchover,
    /// none. `x5` repeats the event while the load goes on, and `20s` replaces --before.
    #[arg(long, value_name = "LOAD:EVENT", value_delimiter = ',', conflicts_with = "only")]
    cases: Vec<Case>,
    /// Another `quorate` program to measure afterwards.
    #[arg(long, value_name = "FILE", requires = "cases")]
    peer: Option<PathBuf>,
    /// The cases of the peer. Default: the same.
    #[arg(long, value_name = "LOAD:EVENT", value_delimiter = ',', requires = "peer")]
    peer_cases: Vec<Case>,
    /// Size of the data.
    #[arg(long, default_value_t = 3000)]
    data_mb: u64,
    /// Memory of each node, page cache included.
    #[arg(long, default_value_t = 2048)]
    memory_mb: u64,
    /// Reads a second that each node's disk allows.
    #[arg(long, default_value_t = 3000)]
    read_iops: u64,
    /// Megabytes a second that each node may read.
    #[arg(long, default_value_t = 125)]
    read_mb: u64,
    /// Per cent of a core for the replay of each standby that streams, under `batch` and `index`.
    /// Without many cores, the writer may not outrun its standbys otherwise.
    #[arg(long, value_parser = clap::value_parser!(u64).range(5..=100))]
    replay_cpu_percent: Option<u64>,
    /// Seconds of load before each event. The event of `index` comes when the index is built.
    #[arg(long, default_value_t = 60)]
    before: u64,
    /// Seconds to wait for 90 % of the former rate, once writes work again.
    #[arg(long, default_value_t = 30)]
    after: u64,
    /// Seconds to wait for the third node.
    #[arg(long, default_value_t = 600)]
    patience: u64,
    /// A setting of the cluster, but not of the peer's. May be repeated.
    #[arg(long, value_name = "SETTING=VALUE")]
    set: Vec<String>,
    /// Directory for the nodes' logs.
    #[arg(long, value_name = "DIR", default_value = "target/bench-logs")]
    logs: PathBuf,
}

impl Options {
    pub(crate) fn has_cases(&self) -> bool {
        !self.cases.is_empty()
    }
}

/// One program, and what to do with it.
struct Subject<'a> {
    name: &'static str,
    binary: Binary,
    cases: &'a [Case],
    settings: &'a [String],
}

/// Runs the cases of the program and of its peer, with clusters below `base`.
pub(crate) fn run(build: &Build, options: &Options, base: &Path, machine: &str) -> Result<()> {
    let Options { cases, peer_cases, data_mb, memory_mb, read_iops, read_mb, .. } = options;
    let own = Subject { name: "quorate", binary: build.binary()?, cases, settings: &options.set };
    let cases = if peer_cases.is_empty() { cases } else { peer_cases };
    let peer = options.peer.clone().map(Binary::at).transpose()?;
    let peer = peer.map(|binary| Subject { name: "peer", binary, cases, settings: &[] });
    sandbox::enter()?;
    let stop = Arc::new(AtomicBool::new(false));
    stop_at_interrupt(&stop);
    println!(
        "{machine}. {data_mb} MB of data. Each node has {memory_mb} MB of memory, and reads at most \
         {read_iops} times and {read_mb} MB a second.\n\n{}\n",
        report::LEGEND
    );
    print!("{}", markdown(&report::HEAD, &[]));
    let mut failures = Vec::new();
    for subject in [own].into_iter().chain(peer) {
        let done = Rig::start(build, &subject.binary, options, base, &stop).and_then(|mut rig| {
            let done = run_cases(&mut rig, &subject);
            let kept = logs::save_in(rig.cluster.dir(), &options.logs.join(subject.name));
            eprintln!("the logs are in {}", kept.display());
            done
        });
        if let Err(error) = done {
            eprintln!("{}: {error:#}", subject.name);
            failures.push(subject.name);
        }
    }
    ensure!(failures.is_empty(), "failed: {}", failures.join(", "));
    Ok(())
}

fn run_cases(rig: &mut Rig<'_>, subject: &Subject<'_>) -> Result<()> {
    for setting in subject.settings {
        let (name, value) = setting.split_once('=').context("use --set SETTING=VALUE")?;
        rig.cluster.command_until_done("n1", &["config", "set", name, value])?;
    }
    rig.fill()?;
    let mut missing = 0;
    for case in subject.cases {
        measure::run(rig, case, |measured| {
            print!("{}", line(&report::row(subject.name, case, measured)));
            missing += measured.missing;
        })
        .with_context(|| case.to_string())?;
    }
    ensure!(missing == 0, "acknowledged rows are missing");
    Ok(())
}
