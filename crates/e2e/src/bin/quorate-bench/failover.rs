//! Measures how long writes fail after each fault, and counts lost rows.
//!
//! The cluster has three nodes, each in its own network namespace. Before each run it is healthy,
//! and its Raft leader is settled. Two clients write a row every 10 ms:
//!
//! - One uses a standby's gateway, and waits for its answers.
//! - One begins at the writer's gateway. After 1 s for a statement or 0.5 s for a login, it tries
//!   the next gateway.
//!
//! A client's pause is its longest time without an acknowledged write.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use quorate_e2e::binary::Binary;
use quorate_e2e::ledger::Ledger;
use quorate_e2e::workload::{Options as Load, Workload};
use quorate_e2e::{Builder, Cluster, check, limits, sandbox};

use crate::table::{markdown, median, seconds};
use crate::{Build, under_load};

/// Unlike `/tmp`, this directory is never in memory. A promotion waits for several flushes.
const ON_DISK: &str = "/var/tmp";

/// `cargo xtask bench failover`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    build: Build,
    /// Repetitions of each fault or case. Default: 10, or with --cases 1.
    #[arg(long)]
    runs: Option<usize>,
    /// Only this fault.
    #[arg(long)]
    only: Option<String>,
    #[command(flatten)]
    under_load: under_load::Options,
}

struct Fault {
    name: &'static str,
    what: &'static str,
    /// The median and the worst pause to stay below, in milliseconds.
    target: (u64, u64),
    hurt: fn(&mut Cluster, &str) -> Result<()>,
    mend: fn(&mut Cluster, &str) -> Result<()>,
}

const FAULTS: [Fault; 7] = [
    Fault {
        name: "postmaster-killed",
        what: "the writer's PostgreSQL dies",
        target: (600, 1500),
        hurt: |cluster, writer| cluster.kill_postmaster(writer),
        mend: |_, _| Ok(()),
    },
    Fault {
        name: "quorate-killed",
        what: "the writer's Quorate dies",
        target: (600, 1500),
        hurt: |cluster, writer| cluster.kill_quorate(writer),
        mend: |cluster, writer| cluster.restart(writer),
    },
    Fault {
        name: "host-gone",
        what: "the writer's host goes silent",
        target: (2200, 3500),
        hurt: |cluster, writer| cluster.host_gone(writer),
        mend: |cluster, writer| cluster.restart(writer),
    },
    Fault {
        name: "partition",
        what: "the network cuts off the writer",
        target: (2200, 3500),
        hurt: |cluster, writer| cluster.stop_routing(writer),
        mend: |cluster, _| cluster.pass_packets(),
    },
    Fault {
        name: "postgres-stopped",
        what: "the writer's PostgreSQL hangs",
        target: (4000, 4000),
        hurt: |cluster, writer| cluster.stop_postgres(writer),
        mend: |cluster, writer| cluster.cont_postgres(writer),
    },
    Fault {
        name: "disk-stall",
        what: "the writer's disk probe (a test write) hangs",
        target: (6000, 6000),
        hurt: |cluster, writer| cluster.stall_disk(writer),
        mend: |cluster, writer| cluster.release_disk(writer),
    },
    Fault {
        name: "switchover",
        what: "switchover",
        target: (150, 500),
        hurt: |cluster, writer| {
            let other = cluster.others(writer).swap_remove(0);
            cluster.command(writer, &["switchover", "--to", &other]).map(drop)
        },
        mend: |_, _| Ok(()),
    },
];

#[derive(Default)]
struct Measured {
    /// Of the client at a standby's gateway, and of the one that begins at the writer's.
    pauses: [Vec<Duration>; 2],
    acked: usize,
    missing: usize,
    from_nowhere: usize,
}

/// Runs all faults, or one.
pub(crate) fn run(options: &Options) -> Result<()> {
    if options.under_load.has_cases() {
        let times = options.runs.unwrap_or(1);
        return under_load::run(&options.build, &options.under_load, times, Path::new(ON_DISK));
    }
    let binary = options.build.binary()?;
    let names: Vec<_> = FAULTS.iter().map(|f| f.name).collect();
    let wanted = |f: &&Fault| options.only.as_deref().is_none_or(|only| only == f.name);
    let faults: Vec<_> = FAULTS.iter().filter(wanted).collect();
    ensure!(!faults.is_empty(), "no such fault: one of {}", names.join(", "));
    sandbox::enter()?;
    println!("{}\n", machine()?);
    let mut cluster =
        builder(&options.build, &binary).namespaces().below(Path::new(ON_DISK)).start()?;
    let (mut rows, mut wrong_rows) = (Vec::new(), 0);
    for fault in faults {
        let measured = repeat(&mut cluster, fault, options.runs.unwrap_or(10))
            .with_context(|| fault.name)
            .or_else(|e| cluster.explain(e))?;
        rows.push(row(fault, &measured));
        wrong_rows += measured.missing + measured.from_nowhere;
    }
    drop(cluster);
    let head = [
        "fault",
        "runs",
        "median / worst pause at a standby's gateway",
        "at the writer's",
        "target",
        "acknowledged",
        "lost or wrong",
    ];
    println!("{}", markdown(&head, &rows));
    ensure!(wrong_rows == 0, "{wrong_rows} rows are missing or from nowhere");
    Ok(())
}

/// A healthy cluster of three.
pub(crate) fn start(build: &Build, binary: &Binary) -> Result<Cluster> {
    builder(build, binary).start()
}

fn builder(build: &Build, binary: &Binary) -> Builder {
    let mut builder = Cluster::of(3).binary(binary.clone());
    if let Some(bin) = &build.bin_dir {
        for node in ["n1", "n2", "n3"] {
            builder = builder.postgres_bin(node, bin);
        }
    }
    builder
}

fn repeat(cluster: &mut Cluster, fault: &Fault, runs: usize) -> Result<Measured> {
    let mut measured = Measured::default();
    let mut told = Ledger::default();
    for run in 1..=runs {
        let writer = settled(cluster)?;
        let other = cluster.others(&writer).swap_remove(0);
        let third = cluster.others(&writer).swap_remove(1);
        let patient = Load { statement_limit: limits::RECOVER, ..Load::default() };
        let clients = [
            cluster.workload(patient, &[&other]),
            cluster.workload(Load::default(), &[&writer, &other, &third]),
        ];
        all_write(&clients, Instant::now())?;
        let hurt = Instant::now();
        (fault.hurt)(cluster, &writer)?;
        cluster.wait_other_writer(&writer)?;
        all_write(&clients, Instant::now())?;
        let until = Instant::now();
        let pauses = clients.each_ref().map(|it| it.snapshot().longest_gap(hurt, until));
        eprintln!("{} {run}/{runs}: {}", fault.name, pauses.map(seconds).join(", "));
        for (all, pause) in measured.pauses.iter_mut().zip(pauses) {
            all.push(pause);
        }
        (fault.mend)(cluster, &writer)?;
        cluster.wait_healthy()?;
        for client in clients {
            told.attempts.extend(client.stop().attempts);
        }
    }
    judge(cluster, &told, &mut measured)?;
    Ok(measured)
}

fn all_write(clients: &[Workload], since: Instant) -> Result<()> {
    clients.iter().try_for_each(|client| client.wait_acks_since(since, limits::RECOVER))
}

/// Compares only the rows of this fault's runs. Earlier rows have other ids.
fn judge(cluster: &Cluster, told: &Ledger, measured: &mut Measured) -> Result<()> {
    check::copies_equal(cluster)?;
    let writer = cluster.wait_writer()?;
    let rows = check::ids(&cluster.node(&writer)?.socket_dir())?;
    let first = told.attempts.iter().map(|a| a.id).min().unwrap_or_default();
    let rows: Vec<_> = rows.into_iter().filter(|id| *id >= first).collect();
    let judgement = told.judge(&rows);
    measured.acked = judgement.acked;
    measured.missing = judgement.missing.len();
    measured.from_nowhere = judgement.from_nowhere.len() + judgement.doubled.len();
    Ok(())
}

/// Waits until the cluster is healthy and looks the same for a while; returns the writer.
pub(crate) fn settled(cluster: &Cluster) -> Result<String> {
    const CALM: Duration = Duration::from_secs(3);
    let mut since = Instant::now();
    let mut last = (0, None);
    cluster.wait_until(limits::REJOIN, "term and leader are settled", || {
        let status = cluster.wait_healthy().ok()?;
        let now = (status.term, status.leader.clone());
        if now != last {
            (last, since) = (now, Instant::now());
        }
        (since.elapsed() > CALM).then_some(status.writer).flatten()
    })
}

/// Describes the machine.
pub(crate) fn machine() -> Result<String> {
    let processors = std::thread::available_parallelism()?;
    let memory = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let kib = memory.lines().find_map(|l| l.strip_prefix("MemTotal:")?.split_whitespace().next());
    let gib = kib.and_then(|k| k.parse::<u64>().ok()).unwrap_or_default() / 1024 / 1024;
    Ok(format!("{processors} processors, {gib} GiB of memory, all nodes and clients on them"))
}

fn row(fault: &Fault, measured: &Measured) -> Vec<String> {
    let both = |median, worst| format!("{} / {}", seconds(median), seconds(worst));
    let summary = |pauses: &[Duration]| {
        both(median(pauses), pauses.iter().copied().max().unwrap_or_default())
    };
    let [at_standby, at_writer] = &measured.pauses;
    vec![
        fault.what.to_owned(),
        at_standby.len().to_string(),
        summary(at_standby),
        summary(at_writer),
        both(Duration::from_millis(fault.target.0), Duration::from_millis(fault.target.1)),
        measured.acked.to_string(),
        (measured.missing + measured.from_nowhere).to_string(),
    ]
}
