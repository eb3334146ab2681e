//! Counts the errors that failovers cause for clients whose gateway survives, and measures what a
//! single write costs. Two programs take turns, each time with a new cluster.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::Duration;

use anyhow::{Result, anyhow};
use clap::Args;
use quorate_e2e::Cluster;
use quorate_e2e::binary::Binary;

use crate::Build;
use crate::failover::{machine, start};
use crate::table::{middle, print_beside_peer};

mod django;
mod inserts;

use django::Shop;
use inserts::Cost;

/// Clients of each load. Both loads together fit a pool of 20 connections.
const CLIENTS: usize = 9;
/// A client's longest pause between two requests.
const THINK_MS_MAX: usize = 200;
/// How long the loads run before a fault, and after the new writer serves.
const MARGIN: Duration = Duration::from_secs(2);

type Fault = fn(&mut Cluster, &str) -> Result<()>;

const FAULTS: [(&str, Fault); 2] = [
    ("PostgreSQL crashes", |cluster, writer| cluster.kill_postmaster(writer)),
    ("the host falls silent", Cluster::host_gone),
];

/// `cargo xtask bench continuity`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    build: Build,
    /// Another `quorate` to compare with.
    #[arg(long, value_name = "PROGRAM")]
    peer: Option<PathBuf>,
    /// A Python with Django and psycopg. `cargo xtask` provides it.
    #[arg(long, value_name = "PROGRAM")]
    python: PathBuf,
    /// Clusters for each program. Each has one crash and one silent host.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..))]
    trials: u64,
}

/// A load's requests, and those that failed.
#[derive(Debug, Clone, Copy, Default)]
struct Tally {
    requests: u32,
    errors: u32,
}

/// One program's results, with a tally for each of [`FAULTS`].
#[derive(Debug, Default)]
struct Results {
    django: [Tally; FAULTS.len()],
    inserts: [Tally; FAULTS.len()],
    costs: Vec<Cost>,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let mut programs = vec![options.build.binary()?];
    programs.extend(options.peer.clone().map(Binary::at).transpose()?);
    println!("{}\n", machine()?);
    let mut all: Vec<_> = programs.iter().map(|_| Results::default()).collect();
    for _ in 0..options.trials {
        for (program, results) in programs.iter().zip(&mut all) {
            let mut cluster = start(&options.build, program)?;
            Shop::create(&options.python, &cluster)?;
            let cost = inserts::cost(&cluster)?;
            eprintln!("{}: {cost:.0?}", program.path().display());
            results.costs.push(cost);
            for (at, (name, fault)) in FAULTS.into_iter().enumerate() {
                let (django, inserts) = fail_over(&mut cluster, &options.python, fault)?;
                eprintln!("  {name}: Django {django:?}, inserts {inserts:?}");
                results.django[at].include(django);
                results.inserts[at].include(inserts);
            }
        }
    }
    print_beside_peer("figure", &all.iter().map(Results::figures).collect::<Vec<_>>());
    Ok(())
}

/// Runs both loads through a standby's gateway while the writer fails.
fn fail_over(cluster: &mut Cluster, python: &Path, fault: Fault) -> Result<(Tally, Tally)> {
    let term = cluster.wait_healthy()?.term;
    let writer = cluster.wait_writer()?;
    let gateway = cluster.node(&cluster.others(&writer)[0])?.gateway();
    let login = &cluster.login().clone();
    let shop = Shop::open(python, gateway, login)?;
    let stop = &AtomicBool::new(false);
    scope(|scope| {
        let client = |seed| scope.spawn(move || inserts::write(gateway, login, seed, stop));
        let clients: Vec<_> = (1..).take(CLIENTS).map(client).collect();
        sleep(MARGIN);
        let elected = fault(cluster, &writer).and_then(|()| cluster.wait_writer_after(term));
        sleep(MARGIN);
        stop.store(true, Ordering::Relaxed);
        elected?;
        let mut inserts = Tally::default();
        for client in clients {
            inserts.include(client.join().map_err(|_| anyhow!("a client panicked"))?);
        }
        Ok((shop.close()?, inserts))
    })
}

impl Tally {
    fn include(&mut self, other: Self) {
        self.requests += other.requests;
        self.errors += other.errors;
    }
}

impl Results {
    fn figures(&self) -> Vec<(String, f64)> {
        let mut figures = Vec::new();
        for (load, tallies) in [("Django", self.django), ("inserts", self.inserts)] {
            let mut total = Tally::default();
            for ((fault, _), tally) in FAULTS.into_iter().zip(tallies) {
                figures.push((format!("{load}: errors if {fault}"), tally.errors.into()));
                total.include(tally);
            }
            figures.push((format!("{load}: all errors"), total.errors.into()));
            figures.push((format!("{load}: requests"), total.requests.into()));
        }
        let median = |part: fn(&Cost) -> f64| middle(self.costs.iter().map(part).collect());
        figures.push(("an insert on the writer's host, µs".to_owned(), median(|it| it.host)));
        figures.push(("of that in Quorate, µs".to_owned(), median(|it| it.quorate)));
        figures
    }
}
