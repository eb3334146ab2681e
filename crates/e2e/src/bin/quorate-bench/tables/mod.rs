//! `quorate-bench tables`: speed, a lost node, repair, and tables that outgrow memory.

use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::{Args, ValueEnum};
use quorate_e2e::random::Random;
use quorate_e2e::tables::load::{self, Load, Measured, Mix};
use quorate_e2e::tables::{Application, Peer};
use quorate_e2e::{Builder, Cluster, limits};

use crate::Build;
use crate::failover::machine;
use crate::table::{markdown, seconds};
use memory::Limit;

mod memory;
mod ratios;

const NODES: [&str; 3] = ["n1", "n2", "n3"];
const CONNECTIONS: usize = 64;
/// Bytes of the attribute `v` that make an item of 100 bytes, and one of 10 kB.
const VALUE_BYTES: (usize, usize) = (92, 10_000);
const MEMORY_BYTES: u64 = 512_000_000;
const HEAD: [&str; 5] = ["case", "requests a second", "p50", "p99", "errors"];

const SETUP: &str = "Three nodes and the clients share this machine and its disk. N 3, W 2, R 2. 64 \
    connections send PutItem and GetItem in turns, with random keys, over HTTP with signatures. \
    Each copy flushes its disk before it confirms.";

/// Options of `quorate-bench tables`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    build: Build,
    /// Run only these parts.
    #[arg(long, value_delimiter = ',')]
    only: Vec<Part>,
    /// Items in the table.
    #[arg(long, default_value_t = 500_000)]
    items: u64,
    /// Seconds for each measurement.
    #[arg(long, default_value_t = 15)]
    seconds: u64,
    /// The program dynalite, to compare with. dynalite keeps one copy, in memory.
    #[arg(long)]
    dynalite: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Small items: all nodes, one node lost, and its repair.
    Speed,
    /// New tables of each kind beside dynalite, and writes with and without an index.
    Ratios,
    /// Items of 10 kB, with 512 MB for each node's Quorate. Needs the right to create cgroups.
    Memory,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let builder = Cluster::of(3).tables().without_cables().below(&std::env::temp_dir());
    let builder = builder.binary(options.build.binary()?);
    println!("{}\n\n{SETUP}\n", machine()?);
    let wants = |part| options.only.is_empty() || options.only.contains(&part);
    if wants(Part::Speed) {
        speed(options, builder.clone())?;
    }
    if wants(Part::Ratios) {
        ratios::run(options, builder.clone())?;
    }
    if wants(Part::Memory) {
        large(options, builder)?;
    }
    Ok(())
}

/// Random letters, which do not compress.
fn letters(count: usize) -> String {
    let mut random = Random::new(count as u64);
    (0..count)
        .map(|_| {
            char::from(
                *random.pick(b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789"),
            )
        })
        .collect()
}

fn measure(
    options: &Options,
    app: &Application,
    at: &[SocketAddr],
    load: &load::Options,
    meanwhile: impl FnOnce() -> Result<()>,
) -> Result<Measured> {
    let running = Load::start(&app.credentials, at, load);
    std::thread::sleep(Duration::from_secs(options.seconds) / 3);
    meanwhile()?;
    std::thread::sleep(Duration::from_secs(options.seconds) * 2 / 3);
    running.stop()
}

fn load(table: &str, items: u64, bytes: usize) -> load::Options {
    let (table, value) = (table.to_owned(), letters(bytes));
    load::Options {
        table,
        keys: 0..items,
        value,
        connections: CONNECTIONS,
        pause: Duration::ZERO,
        mix: Mix::Half,
    }
}

fn row(case: &str, measured: &Measured) -> Vec<String> {
    let ms = |percent| format!("{:.1} ms", measured.percentile(percent).as_secs_f64() * 1000.0);
    let row = vec![
        case.to_owned(),
        format!("{:.0}", measured.rate()),
        ms(50),
        ms(99),
        measured.errors.len().to_string(),
    ];
    eprintln!("{} {}", row.join(", "), measured.errors.first().map_or("", String::as_str));
    row
}

fn addresses(cluster: &Cluster) -> Result<Vec<SocketAddr>> {
    NODES.iter().map(|node| cluster.tables_at(node)).collect()
}

fn speed(options: &Options, builder: Builder) -> Result<()> {
    let mut cluster = builder.witness().start()?;
    let (app, at) = (Application::start(&cluster)?, addresses(&cluster)?);
    app.create(at[0], "plain", &[("kind", "plain")])?;
    app.create(at[0], "agreed", &[("kind", "conditional")])?;
    let (plain, keys) =
        (load("plain", options.items, VALUE_BYTES.0), Vec::from_iter(0..options.items));
    eprintln!("writing {} items", options.items);
    app.fill(&at, "plain", &keys, |_| plain.value.clone())?;
    let agreed = load("agreed", options.items, VALUE_BYTES.0);
    let mut rows = vec![
        row("plain", &measure(options, &app, &at, &plain, || Ok(()))?),
        row("conditional", &measure(options, &app, &at, &agreed, || Ok(()))?),
        row(
            "plain, n3 is killed meanwhile",
            &measure(options, &app, &at[..2], &plain, || cluster.kill_quorate("n3"))?,
        ),
    ];
    cluster.restart("n3")?;
    cluster.wait_tables_quiet()?;
    let repaired = repair(&mut cluster, &app, &keys)?;
    // `cargo xtask release` profiles this workload, and a killed node writes no profile.
    NODES.iter().try_for_each(|node| cluster.stop_quorate(node))?;
    drop(cluster);
    if let Some(program) = &options.dynalite {
        rows.push(row("dynalite: one copy, in memory", &dynalite(options, &app, program, &plain)?));
    }
    println!("{}", markdown(&HEAD, &rows));
    let (items, repaired) = (options.items, seconds(repaired));
    println!(
        "Anti-entropy alone repaired 1 % of {items} items in {repaired}, from the opening of the node's port.\n"
    );
    Ok(())
}

/// Changes every hundredth item while n3 is down. The witness coordinates, and is killed with its
/// hints.
fn repair(cluster: &mut Cluster, app: &Application, keys: &[u64]) -> Result<Duration> {
    let changed: Vec<u64> = keys.iter().copied().step_by(100).collect();
    cluster.wait_healthy()?;
    cluster.kill_quorate("n3")?;
    app.fill(&[cluster.tables_at("w1")?], "plain", &changed, |_| "changed".to_owned())?;
    cluster.kill_quorate("w1")?;
    cluster.restart("n3")?;
    let n3 = cluster.tables_at("n3")?;
    cluster.wait_until(limits::REJOIN, "n3 listens", || TcpStream::connect(n3).ok())?;
    let began = Instant::now();
    for part in changed.chunks(500) {
        let is_held = || {
            app.held(n3, "plain", part, |_| "changed".to_owned()).ok().filter(|n| *n == part.len())
        };
        cluster.wait_until(limits::REJOIN, "n3 has the changed items", is_held)?;
    }
    Ok(began.elapsed())
}

fn dynalite(
    options: &Options,
    app: &Application,
    program: &Path,
    load: &load::Options,
) -> Result<Measured> {
    let peer = Peer::start(program)?;
    app.create(peer.at, &load.table, &[])?;
    // dynalite activates a table shortly after it has answered.
    std::thread::sleep(limits::POLL);
    measure(options, app, &[peer.at], load, || Ok(()))
}

fn large(options: &Options, builder: Builder) -> Result<()> {
    let mut limits = Vec::new();
    let cluster = builder.start()?;
    for pid in cluster.nodes().iter().filter_map(|node| node.pid()) {
        limits.push(Limit::new(pid, MEMORY_BYTES)?);
    }
    let (app, at) = (Application::start(&cluster)?, addresses(&cluster)?);
    app.create(at[0], "large", &[("kind", "plain")])?;
    let (text, mut written, mut rows) = (letters(100 * VALUE_BYTES.1), 0, Vec::new());
    for items in [options.items / 50, options.items / 5, options.items / 2, options.items] {
        eprintln!("writing items {written} to {items}");
        let value = |key: u64| {
            text[(key as usize * 7919) % (text.len() - VALUE_BYTES.1)..][..VALUE_BYTES.1].to_owned()
        };
        app.fill(&at, "large", &Vec::from_iter(written..items), value)?;
        written = items;
        let measured =
            measure(options, &app, &at, &load("large", items, VALUE_BYTES.1), || Ok(()))?;
        let mut row =
            row(&format!("{:.1} GB", items as f64 * VALUE_BYTES.1 as f64 / 1e9), &measured);
        let peaks: Result<Vec<u64>> = limits.iter().map(Limit::peak).collect();
        row.push(format!("{} MB", peaks?.into_iter().max().unwrap_or(0) / 1_000_000));
        rows.push(row);
    }
    println!("Items of 10 kB. A cgroup limits each Quorate to 512 MB, page cache included.\n");
    println!("{}", markdown(&[&HEAD[..], &["most resident memory so far"]].concat(), &rows));
    cluster.check_logs()
}
