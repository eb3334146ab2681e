//! `cargo xtask release`: builds the profile `dist` with profile-guided optimization.
//!
//! The first build contains counters and serves SQL and quorum tables under load. The compiler uses
//! the counts for the second build.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::demo::Demo;
use crate::run::BENCH;
use crate::setup::{machine, on_path, postgresql, root, run, target};

/// Options of `cargo xtask release`.
#[derive(Debug, Args)]
pub struct Release {
    /// Seconds for each of the 14 workloads of pgbench.
    #[arg(long, default_value_t = 5)]
    seconds: u32,
    /// First of nine consecutive ports on 127.0.0.1 for the demo cluster.
    #[arg(long, default_value_t = 19432)]
    port: u16,
}

/// Environments of pgbench: without TLS and with all reads on the writer, then with TLS and reads
/// on any server.
const CLIENTS: [[(&str, &str); 2]; 2] = [
    [("PGSSLMODE", "disable"), ("PGOPTIONS", "-c quorate.read_from=writer")],
    [("PGSSLMODE", "require"), ("PGOPTIONS", "")],
];

/// Workloads, as arguments of pgbench. The compiler optimizes code that they do not use for size.
const WORK: [&[&str]; 7] = [
    &["-S", "-c16"],
    &["-S", "-c16", "-Mextended"],
    &["-S", "-c16", "-Mprepared"],
    &["-c8"],
    &["-c8", "-Mprepared"],
    &["-S", "-c8", "-C"],
    &["-c2", "-f", concat!(env!("CARGO_MANIFEST_DIR"), "/src/release.sql")],
];

/// The workload for quorum tables, as arguments of the benchmark.
const TABLES: [&str; 3] = ["tables", "--only=speed", "--items=50000"];

/// Builds, measures, and builds again.
pub fn release(options: &Release) -> Result<()> {
    postgresql()?;
    ensure!(on_path("pgbench"), "pgbench is missing: install PostgreSQL's contrib package");
    let machine = machine()?;
    let merge = profdata(&machine)?;
    let there = target()?.join("trained");
    let program = there.join(&machine).join("dist/quorate");
    build(&there, &machine, "-Cprofile-generate")?;
    let counts = measure(options, &program, &there)?.display().to_string();
    let profile = there.join("quorate.profdata").display().to_string();
    run(&[&merge.display().to_string(), "merge", "-o", &profile, &counts], &[])?;
    build(&there, &machine, &format!("-Cprofile-use={profile}"))?;
    println!("built {}", program.display());
    Ok(())
}

fn build(there: &Path, machine: &str, flags: &str) -> Result<()> {
    let there = there.display().to_string();
    // With --target, cargo does not apply RUSTFLAGS to build scripts.
    let places = ["--target", machine, "--target-dir", &there];
    let words = ["cargo", "build", "--profile", "dist", "--locked", "-p", "quorate"];
    run(&[&words[..], &places].concat(), &[("RUSTFLAGS", flags)])
}

/// Runs all workloads, and returns the directory with the counts of the nodes.
fn measure(options: &Release, program: &Path, there: &Path) -> Result<PathBuf> {
    let counts = there.join("counts");
    let _ = fs::remove_dir_all(&counts);
    fs::create_dir_all(&counts)?;
    // With `%m`, all processes add their counts to one file.
    let file = counts.join("%m.profraw").display().to_string();
    let env = [("LLVM_PROFILE_FILE", file.as_str())];
    run_pgbench(options, &Demo::start(program, options.port, there, &env)?)?;
    let program = program.display().to_string();
    run(&[&BENCH[..], &TABLES, &["--bin", &program]].concat(), &env)?;
    Ok(counts)
}

fn run_pgbench(options: &Release, demo: &Demo) -> Result<()> {
    let password = fs::read_to_string(demo.dir.join("n1/superuser.password"))?;
    let (port, seconds) = (options.port.to_string(), options.seconds.to_string());
    let bench = |client: &[(&str, &str)], work: &[&str]| {
        let to = ["pgbench", "-h127.0.0.1", "-p", &port, "-Upostgres"];
        let words = [&to, work, &["postgres"]].concat();
        run(&words, &[client, &[("PGPASSWORD", password.trim())]].concat())
    };
    bench(&CLIENTS[0], &["-i", "-q", "-s5"])?;
    for client in &CLIENTS {
        for work in WORK {
            bench(client, &[work, &["-n", "-T", &seconds]].concat())?;
        }
    }
    demo.end_nodes()
}

/// Finds or installs llvm-profdata, which merges the counts. It must match the compiler's version.
fn profdata(machine: &str) -> Result<PathBuf> {
    let said = Command::new("rustc").current_dir(root()?).args(["--print", "sysroot"]).output();
    let said = String::from_utf8(said.context("cannot run rustc")?.stdout)?;
    let tools = Path::new(said.trim()).join("lib/rustlib").join(machine).join("bin");
    let program = tools.join("llvm-profdata");
    if !program.exists() {
        run(&["rustup", "component", "add", "llvm-tools"], &[])
            .context("llvm-profdata is missing: install the one that belongs to rustc")?;
    }
    Ok(program)
}
