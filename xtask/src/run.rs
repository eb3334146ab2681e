//! Commands that build a program and pass their arguments on to it.

use std::process::Command;

use anyhow::{Result, ensure};

use crate::setup::{
    build, command, dynamodb_programs, fault_programs, haproxy, install_missing, patroni,
    pgbouncer, postgis, postgresql, root, run, target,
};
use crate::{attack_drivers, drivers};

/// The command that builds and runs the benchmarks.
pub const BENCH: [&str; 9] = [
    "cargo",
    "run",
    "--release",
    "-p",
    "quorate-e2e",
    "--features=bench",
    "--bin",
    "quorate-bench",
    "--",
];

/// `cargo xtask demo`.
pub fn demo(args: &[String]) -> Result<()> {
    postgresql()?;
    // A debug build: a release takes several minutes longer.
    let program = crate::test::build_program()?.display().to_string();
    let default = ["--hurt", "--seconds", "40"].map(str::to_owned);
    let args = if args.is_empty() { &default[..] } else { args };
    let mut words = vec![program.as_str(), "demo"];
    words.extend(args.iter().map(String::as_str));
    run(&words, &[])
}

/// `cargo xtask sim`.
pub fn sim(args: &[String]) -> Result<()> {
    let mut words = vec!["cargo", "run", "--release", "-p", "quorate-sim", "--"];
    words.extend(args.iter().map(String::as_str));
    run(&words, &[])
}

/// `cargo xtask bench`.
pub fn bench(args: &[String]) -> Result<()> {
    let status = Bench::prepare(args)?.command().status()?;
    ensure!(status.success(), "the benchmark ended with {status}");
    Ok(())
}

/// A benchmark whose peers are installed.
pub struct Bench {
    args: Vec<String>,
    /// The paths of further programs, by their variables.
    programs: Vec<(&'static str, String)>,
}

impl Bench {
    /// Installs what the benchmark with these arguments needs.
    pub fn prepare(args: &[String]) -> Result<Self> {
        postgresql()?;
        let is = |names: &[&str]| args.first().is_some_and(|name| names.contains(&name.as_str()));
        let has = |option| args.iter().any(|arg| arg.split('=').next() == Some(option));
        if is(&["gateway", "cost", "reads", "stack"]) && !has("--pgbouncer") {
            pgbouncer()?;
        }
        if is(&["gateway", "cost", "reads", "stack", "size"]) || has("--cases") {
            postgis()?;
        }
        if is(&["stack"]) || has("--patroni") {
            haproxy()?;
        }
        if is(&["failover", "suspicion", "distance", "stack"]) {
            fault_programs()?;
        }
        if is(&["stack"]) || has("--cases") {
            install_missing("iptables")?;
        }
        if is(&["backup", "undo", "bucket"]) {
            install_missing("pgbackrest")?;
        }
        if is(&["regions"]) && args.iter().any(|arg| arg.contains("costs")) {
            crate::setup::pglogical()?;
        }
        let mut programs = Vec::new();
        if has("--patroni") {
            programs.push(("QUORATE_TEST_PATRONI", patroni()?));
        }
        let mut more = Vec::new();
        if is(&["tables"]) {
            more.push(format!("--dynalite={}/node_modules/.bin/dynalite", dynamodb_programs()?));
        }
        if is(&["bucket"]) {
            install_missing("openssl")?;
            programs.push(("QUORATE_TEST_SEAWEEDFS", crate::setup::seaweedfs()?));
        }
        if is(&["continuity"]) {
            let requirements = root()?.join("crates/e2e/drivers/django/requirements.txt");
            let program = drivers::python(&requirements, &target()?.join("drivers/django"))?;
            more.push(format!("--python={}", program.display()));
        }
        Ok(Self { args: [args, &more].concat(), programs })
    }

    /// The command that builds and runs it.
    pub fn command(&self) -> Command {
        let words: Vec<_> = BENCH.into_iter().chain(self.args.iter().map(String::as_str)).collect();
        command(
            &words,
            &Vec::from_iter(self.programs.iter().map(|(name, path)| (*name, path.as_str()))),
        )
    }
}

/// `cargo xtask attack`. Builds a release, unless `QUORATE_BIN` names another program.
pub fn attack(args: &[String]) -> Result<()> {
    postgresql()?;
    fault_programs()?;
    if args.iter().any(|arg| arg == "--lived-in") {
        postgis()?;
    }
    if args.iter().any(|arg| arg.starts_with("--with-drivers")) {
        attack_drivers::install()?;
    }
    let program = match std::env::var("QUORATE_BIN") {
        Ok(program) => program,
        Err(_) => build(true)?.display().to_string(),
    };
    let keep = target()?.join("attack").display().to_string();
    let mut words = vec!["cargo", "run", "-p", "quorate-e2e", "--bin", "quorate-attack", "--"];
    if !args.iter().any(|arg| arg.starts_with("--keep") || arg.starts_with("--judge")) {
        words.extend(["--keep", &keep]);
    }
    words.extend(args.iter().map(String::as_str));
    let bucket =
        args.iter().any(|arg| arg == "--with-bucket").then(crate::setup::seaweedfs).transpose()?;
    let bucket = bucket.as_deref().map(|program| ("QUORATE_TEST_SEAWEEDFS", program));
    run(&words, &Vec::from_iter(bucket.into_iter().chain([("QUORATE_BIN", program.as_str())])))
}
