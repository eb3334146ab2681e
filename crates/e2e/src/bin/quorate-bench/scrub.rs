//! `cargo xtask bench scrub`: what a scrub and a repair cost three nodes on disk.

use std::process::Stdio;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use quorate_e2e::damage::{Damage, flush_pages, plant};
use quorate_e2e::workload::{self, sql_through};
use quorate_e2e::{Cluster, limits, postgres, scrub};

use crate::Build;
use crate::idle::used_by;
use crate::table::markdown;

const GB: f64 = (1 << 30) as f64;
/// Time for the work that follows a switchover or a bulk load.
const SETTLE: Duration = Duration::from_secs(3);
const CLIENTS: &str = "8";

/// The size of the database, and how long to measure.
#[derive(Debug, Clone, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    build: Build,
    /// pgbench's scale. 70 is about 1 GB.
    #[arg(long, default_value_t = 70)]
    scale: u32,
    /// Seconds of each run of TPC-B. A scrub must take longer.
    #[arg(long, default_value_t = 35)]
    seconds: u64,
    /// Pairs of runs with and without a scrub, and of repairs and switchovers.
    #[arg(long, default_value_t = 5)]
    runs: usize,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let mut builder = Cluster::of(3).below(&std::env::temp_dir()).binary(options.build.binary()?);
    if let Some(bin) = &options.build.bin_dir {
        builder = ["n1", "n2", "n3"].iter().fold(builder, |it, node| it.postgres_bin(node, bin));
    }
    let cluster = builder.start()?;
    cluster.command_until_done("n1", &["config", "set", "scrub.every_days", "0"])?;
    let mut rows = vec![pauses(&cluster, options.runs)?];
    eprintln!("loading the tables");
    pgbench(&cluster, &["-i", "-q", "-s", &options.scale.to_string()])?;
    flush_pages(&cluster)?;
    sleep(SETTLE);
    rows.extend(costs(&cluster)?);
    rows.push(rates(&cluster, options)?);
    println!("{}", markdown(&["measured", "result"], &rows));
    Ok(())
}

/// The clients' pauses in the repairs of a writer, and in switchovers.
fn pauses(cluster: &Cluster, runs: usize) -> Result<Vec<String>> {
    let cold = "CREATE TABLE cold WITH (autovacuum_enabled = false) AS SELECT generate_series(1, 9); \
                SELECT pg_relation_filepath('cold')";
    let rows = sql_through(cluster.login(), cluster.node("n1")?.gateway(), cold)?;
    let file = rows.concat().pop().flatten().context("the table has no file")?;
    let patient = workload::Options { statement_limit: limits::ANSWER, ..Default::default() };
    let clients = cluster.workload(patient, &[]);
    let pause = |command: &[&str]| {
        sleep(SETTLE);
        let began = Instant::now();
        cluster.command("n1", command)?;
        cluster.wait_healthy()?;
        sleep(SETTLE);
        anyhow::Ok(clients.snapshot().longest_gap(began, Instant::now()).as_secs_f64())
    };
    let mut pairs = Vec::new();
    for _ in 0..runs {
        let switchover = pause(&["switchover"])?;
        flush_pages(cluster)?;
        plant(cluster, &cluster.wait_writer()?, &file, 0, &Damage::FlippedBit)?;
        ensure!(scrub::run(cluster)?.damaged.len() == 1, "the scrub has missed the page");
        pairs.push((pause(&["repair", "--yes"])?, switchover));
    }
    clients.stop();
    Ok(vec![
        "pause in the writer's repair, and in a switchover".to_owned(),
        compare(&pairs, 2, " s"),
    ])
}

/// What a scrub at the default rate adds to an idle cluster.
fn costs(cluster: &Cluster) -> Result<[Vec<String>; 2]> {
    let used = || {
        let nodes =
            used_by(cluster)?.into_iter().map(|it| (it.quorate + it.postgres).as_secs_f64());
        anyhow::Ok(Vec::from_iter(nodes.chain([cluster.bytes_between_nodes() as f64 / 1e6])))
    };
    eprintln!("scrubbing the idle cluster");
    let (before, began) = (used()?, Instant::now());
    let report = cluster.command("n1", &["scrub"])?;
    let between = used()?;
    sleep(began.elapsed());
    let gigabytes = report["scrub"]["tally"]["bytes"].as_f64().context("no size")? / GB;
    let added = |((before, between), after): ((f64, f64), f64)| {
        ((between - before) - (after - between)) / gigabytes
    };
    let mut added = Vec::from_iter(before.into_iter().zip(between).zip(used()?).map(added));
    let traffic = added.pop().unwrap_or_default() / added.len() as f64;
    let times = Vec::from_iter(added.iter().map(|seconds| format!("{seconds:.2} s")));
    Ok([
        vec!["processor time for each GB, on each node".to_owned(), times.join(", ")],
        vec!["traffic for each GB and node".to_owned(), format!("{traffic:.2} MB")],
    ])
}

/// Each run follows a checkpoint, because `quorate scrub` begins with one. The order alternates.
fn rates(cluster: &Cluster, options: &Options) -> Result<Vec<String>> {
    let rate = |with_scrub: bool| {
        flush_pages(cluster)?;
        let mut command = scrub::command(cluster.binary().path(), cluster.node("n1")?.dir());
        let running = with_scrub.then(|| command.spawn()).transpose()?;
        sleep(SETTLE);
        let said = pgbench(cluster, &["-n", "-c", CLIENTS, "-T", &options.seconds.to_string()])?;
        if let Some(mut running) = running {
            cluster.command("n1", &["scrub", "--cancel"]).context("raise --scale")?;
            running.wait()?;
        }
        let rate = said.split_once("tps = ").and_then(|(_, rest)| rest.split(' ').next());
        let rate: f64 = rate.context("pgbench has printed no rate")?.parse()?;
        eprintln!(
            "{rate:.0} transactions a second {}",
            if with_scrub { "in a scrub" } else { "alone" }
        );
        anyhow::Ok(rate)
    };
    let mut pairs = Vec::new();
    for is_first in [true, false].into_iter().cycle().take(options.runs) {
        let (first, second) = (rate(is_first)?, rate(!is_first)?);
        pairs.push(if is_first { (first, second) } else { (second, first) });
    }
    Ok(vec!["TPC-B during a scrub, and without one".to_owned(), compare(&pairs, 0, "/s")])
}

fn pgbench(cluster: &Cluster, args: &[&str]) -> Result<String> {
    let socket = cluster.node(&cluster.wait_writer()?)?.socket_dir();
    let mut command = postgres::program("pgbench")?;
    command.args(["-U", "postgres", "-h"]).arg(socket).args(args).arg("postgres");
    let output = command.stdout(Stdio::piped()).output()?;
    ensure!(output.status.success(), "pgbench ended with {}", output.status);
    Ok(String::from_utf8(output.stdout)?)
}

/// The medians of both sides, and the median and the range of the pairs' ratios.
fn compare(pairs: &[(f64, f64)], digits: usize, unit: &str) -> String {
    let sorted = |of: fn(&(f64, f64)) -> f64| {
        let mut all = Vec::from_iter(pairs.iter().map(of));
        all.sort_by(f64::total_cmp);
        all
    };
    let (middle, ratios) = (pairs.len() / 2, sorted(|it| it.0 / it.1));
    let (this, other) = (sorted(|it| it.0)[middle], sorted(|it| it.1)[middle]);
    let (least, most) = (ratios[0], ratios[ratios.len() - 1]);
    format!(
        "{this:.digits$}{unit} and {other:.digits$}{unit}: {:.2} ({least:.2} to {most:.2})",
        ratios[middle]
    )
}
