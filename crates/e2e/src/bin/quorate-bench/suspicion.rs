//! Measures what a lower `suspect_after_ms` gains and costs.
//!
//! One client writes every 10 ms through a standby's gateway, and waits for its answers. Each trial
//! has one fault. A failover is needless under all but the first, because the writer still works.
//! The values take turns, so that other load on the machine affects them alike.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use quorate_e2e::ledger::Ledger;
use quorate_e2e::workload::Options as Load;
use quorate_e2e::{Cluster, check, limits, sandbox};

use crate::Build;
use crate::failover::{machine, settled, start};
use crate::table::{markdown, median, seconds};

/// How long a fault lasts that leaves the writer alive.
const TRIAL: Duration = Duration::from_secs(6);
/// How long a spike of delay lasts, and the calm after it.
const SPIKE: Duration = Duration::from_secs(1);
/// Busy processes on the processor of starved nodes.
const LOOPS: usize = 30;

/// `cargo xtask bench suspicion`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    build: Build,
    /// The values of `suspect_after_ms`.
    #[arg(long, value_delimiter = ',', default_value = "1000,500,300")]
    values: Vec<u64>,
    /// Trials of each fault at each value.
    #[arg(long, default_value_t = 5)]
    trials: usize,
    /// Only the faults whose names contain this text.
    #[arg(long, default_value = "")]
    only: String,
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    HostGone,
    /// Per cent of the writer's packets, in each direction.
    Loss(usize),
    /// Milliseconds in each direction, in every other second.
    Spikes(u64),
    StarvedWriter,
    StarvedNodes,
}

const FAULTS: [(&str, Fault); 7] = [
    ("the writer's host goes silent", Fault::HostGone),
    ("10 % packet loss", Fault::Loss(10)),
    ("30 % packet loss", Fault::Loss(30)),
    ("delay spikes of 200 ms", Fault::Spikes(200)),
    ("delay spikes of 500 ms", Fault::Spikes(500)),
    ("the writer is starved", Fault::StarvedWriter),
    ("all nodes are starved", Fault::StarvedNodes),
];

#[derive(Default, Clone)]
struct Cell {
    failovers: usize,
    pauses: Vec<Duration>,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let binary = options.build.binary()?;
    sandbox::enter()?;
    ensure!(sandbox::is_entered(), "packet loss needs root, `unshare`, `ip` and `nft`");
    println!("{}\n", machine()?);
    let mut cluster = start(&options.build, &binary)?;
    let (mut rows, mut ledger) = (Vec::new(), Ledger::default());
    for (name, fault) in FAULTS.into_iter().filter(|(name, _)| name.contains(&options.only)) {
        let mut cells = vec![Cell::default(); options.values.len()];
        for _ in 0..options.trials {
            for (value, cell) in options.values.iter().zip(&mut cells) {
                let tried = trial(&mut cluster, fault, *value, &mut ledger).context(name);
                let (has_moved, pause) = tried.or_else(|e| cluster.explain(e))?;
                eprintln!("{name} at {value}: failover {has_moved}, pause {}", seconds(pause));
                cell.failovers += usize::from(has_moved);
                cell.pauses.push(pause);
            }
        }
        rows.push([name.to_owned()].into_iter().chain(cells.iter().map(Cell::text)).collect());
    }
    let values: Vec<_> = options.values.iter().map(|value| format!("{value} ms")).collect();
    let head: Vec<_> = ["fault"].into_iter().chain(values.iter().map(String::as_str)).collect();
    println!("Trials with a failover; the median and the worst write pause.\n");
    println!("{}", markdown(&head, &rows));
    cluster.wait_healthy()?;
    println!("{}", check::all(&cluster, &ledger)?);
    Ok(())
}

/// Returns whether another term began, and the client's longest pause.
fn trial(
    cluster: &mut Cluster,
    fault: Fault,
    value: u64,
    ledger: &mut Ledger,
) -> Result<(bool, Duration)> {
    cluster.apply(&cluster.wait_writer()?, &format!("suspect_after_ms = {value}\n"))?;
    let writer = settled(cluster)?;
    let term = cluster.wait_healthy()?.term;
    let patient = Load { statement_limit: limits::RECOVER, ..Load::default() };
    let client = cluster.workload(patient, &[&cluster.others(&writer)[0]]);
    client.wait_acks_since(Instant::now(), limits::RECOVER)?;
    let began = Instant::now();
    cause(cluster, fault, &writer)?;
    client.wait_acks_since(Instant::now(), limits::RECOVER)?;
    let pause = client.snapshot().longest_gap(began, Instant::now());
    ledger.attempts.extend(client.stop().attempts);
    if matches!(fault, Fault::HostGone) {
        cluster.restart(&writer)?;
    }
    Ok((cluster.wait_healthy()?.term != term, pause))
}

fn cause(cluster: &mut Cluster, fault: Fault, writer: &str) -> Result<()> {
    let mut starved = vec![writer.to_owned()];
    match fault {
        Fault::HostGone => {
            cluster.host_gone(writer)?;
            cluster.wait_other_writer(writer)?;
        }
        Fault::Loss(percent) => {
            cluster.lose_packets(writer, percent)?;
            sleep(TRIAL);
            cluster.pass_packets()?;
        }
        Fault::Spikes(ms) => {
            for _ in 0..TRIAL.as_secs() / SPIKE.as_secs() / 2 {
                cluster.slow(writer, Duration::from_millis(ms));
                sleep(SPIKE);
                cluster.heal();
                sleep(SPIKE);
            }
        }
        Fault::StarvedWriter | Fault::StarvedNodes => {
            if matches!(fault, Fault::StarvedNodes) {
                starved.extend(cluster.others(writer));
            }
            let _starvation = cluster.starve(&starved, LOOPS)?;
            sleep(TRIAL);
        }
    }
    Ok(())
}

impl Cell {
    fn text(&self) -> String {
        let worst = self.pauses.iter().copied().max().unwrap_or_default();
        let (median, worst) = (seconds(median(&self.pauses)), seconds(worst));
        format!("{} of {}; {median}, {worst}", self.failovers, self.pauses.len())
    }
}
