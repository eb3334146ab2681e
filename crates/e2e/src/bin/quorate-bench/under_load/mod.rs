//! `failover --cases`: changes of the writer in a cluster that has data and work.
//!
//! Each program gets three hosts with their own networks, memory and disks' limits. Its cases run in
//! turn, and each begins when the standbys have replayed all WAL. A load and one light writer use the
//! gateway of a standby's host, or a HAProxy there.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use quorate_e2e::attack::stop_at_interrupt;
use quorate_e2e::binary::Binary;
use quorate_e2e::{logs, needs, sandbox};

use crate::Build;
use crate::delay::Delay;
use crate::failover::machine;
use crate::gateway::flat;
use crate::table::{line, markdown};

mod case;
mod cgroups;
mod chart;
mod clients;
mod measure;
mod patroni;
mod record;
mod report;
mod rig;

use case::Case;
use report::Run;
use rig::{Program, Rig};

/// The options for data and work.
#[derive(Debug, Args)]
#[group(id = "under-load")]
#[command(next_help_heading = "With data and work (needs root and cgroup v1)")]
pub(crate) struct Options {
    /// Run these cases instead, separated by commas, such as `batch:kill,reads:switchover:x5:20s`.
    ///
    /// Loads: idle, tpcb, reads, batch, index. Events: kill (the writer's PostgreSQL), silence (its
    /// host), switchover, none. `x5` repeats the event while the load goes on, `20s` replaces
    /// --before, `80ms` replaces --round-trip-ms, and `chart` draws the case's first run.
    #[arg(long, value_name = "LOAD:EVENT", value_delimiter = ',', conflicts_with = "only")]
    cases: Vec<Case>,
    /// Another `quorate` program to measure afterwards.
    #[arg(long, value_name = "FILE", requires = "cases")]
    peer: Option<PathBuf>,
    /// The cases of the peer. Default: the same.
    #[arg(long, value_name = "LOAD:EVENT", value_delimiter = ',', requires = "peer")]
    peer_cases: Vec<Case>,
    /// Measure Patroni afterwards, with etcd and HAProxy. `cargo xtask` installs them.
    #[arg(long, requires = "cases")]
    patroni: bool,
    /// The file for the cases with `chart`.
    #[arg(long, value_name = "SVG", requires = "cases")]
    chart: Option<PathBuf>,
    /// The round trip to add between the hosts.
    #[arg(long, default_value_t = 0)]
    round_trip_ms: u64,
    /// The time to add to each flush of WAL, and to each of Quorate's own.
    #[arg(long, default_value_t = 0)]
    flush_ms: u64,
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
    program: Program,
    cases: &'a [Case],
    settings: &'a [String],
}

fn subjects<'a>(build: &Build, options: &'a Options) -> Result<Vec<Subject<'a>>> {
    let Options { cases, peer_cases, set, .. } = options;
    let program = Program::Quorate(build.binary()?);
    let mut subjects = vec![Subject { name: "Quorate", program, cases, settings: set }];
    if let Some(peer) = &options.peer {
        let program = Program::Quorate(Binary::at(peer.clone())?);
        let cases = if peer_cases.is_empty() { cases } else { peer_cases };
        subjects.push(Subject { name: "peer", program, cases, settings: &[] });
    }
    if options.patroni {
        let program = Program::Patroni(needs::patroni()?);
        subjects.push(Subject { name: "Patroni", program, cases, settings: &[] });
    }
    Ok(subjects)
}

/// Runs all cases so many times for each program, with clusters below `base`.
pub(crate) fn run(build: &Build, options: &Options, times: usize, base: &Path) -> Result<()> {
    let Options { data_mb, memory_mb, read_iops, read_mb, .. } = options;
    let subjects = subjects(build, options)?;
    sandbox::enter()?;
    let _flat = flat::Group::enter();
    // The clients are in the sandbox itself, so only packets between the hosts are forwarded.
    let delay = Delay::of(vec!["FORWARD".to_owned()])?;
    let stop = Arc::new(AtomicBool::new(false));
    stop_at_interrupt(&stop);
    println!(
        "{}. {data_mb} MB of data. Each node has {memory_mb} MB of memory, and reads at most \
         {read_iops} times and {read_mb} MB a second.\n\n{}\n",
        machine()?,
        report::LEGEND
    );
    print!("{}", markdown(&report::HEAD, &[]));
    let (mut runs, mut failures) = (Vec::new(), Vec::new());
    for subject in subjects {
        delay.set(Duration::ZERO)?;
        let done = Rig::start(build, &subject.program, options, base, &stop).and_then(|mut rig| {
            let done = run_cases(&mut rig, &subject, &delay, times, &mut runs);
            let kept = logs::save_in(rig.cluster.dir(), &options.logs.join(subject.name));
            eprintln!("the logs are in {}", kept.display());
            done
        });
        if let Err(error) = done {
            eprintln!("{}: {error:#}", subject.name);
            failures.push(subject.name);
        }
    }
    println!("\n{}", report::summary(&runs));
    if let Some(file) = &options.chart {
        std::fs::write(file, chart::svg(&runs)).with_context(|| file.display().to_string())?;
    }
    ensure!(failures.is_empty(), "failed: {}", failures.join(", "));
    ensure!(runs.iter().all(|run| run.measured.missing == 0), "acknowledged rows are missing");
    Ok(())
}

fn run_cases(
    rig: &mut Rig<'_>,
    subject: &Subject<'_>,
    delay: &Delay,
    times: usize,
    runs: &mut Vec<Run>,
) -> Result<()> {
    for setting in subject.settings {
        let (name, value) = setting.split_once('=').context("use --set SETTING=VALUE")?;
        rig.cluster.command_until_done("n1", &["config", "set", name, value])?;
    }
    rig.fill()?;
    for case in subject.cases {
        delay.set(case.round_trip.unwrap_or(Duration::from_millis(rig.options.round_trip_ms)))?;
        for time in 0..times {
            let case = Case { is_charted: case.is_charted && time == 0, ..case.clone() };
            eprintln!("{}: {}, run {} of {times}", subject.name, case.title(), time + 1);
            measure::run(rig, &case, |measured| {
                let run = Run { program: subject.name, case: case.clone(), measured };
                print!("{}", line(&report::row(&run)));
                runs.push(run);
            })
            .with_context(|| case.to_string())?;
        }
    }
    Ok(())
}
