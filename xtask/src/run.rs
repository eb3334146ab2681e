//! Commands that build a program and pass their arguments on to it.

use anyhow::Result;

use crate::setup::{
    build, dynamodb_programs, fault_programs, haproxy, install, on_path, pgbouncer, postgis,
    postgresql, root, run, target,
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
    postgresql()?;
    let given = args.iter().any(|arg| arg == "--pgbouncer" || arg.starts_with("--pgbouncer="));
    let has_peer = |bench: &String| ["gateway", "reads", "stack"].contains(&bench.as_str());
    if args.first().is_some_and(has_peer) && !given {
        pgbouncer()?;
    }
    if args.first().is_some_and(|bench| has_peer(bench) || bench == "size") {
        postgis()?;
    }
    if args.first().is_some_and(|bench| bench == "stack") {
        haproxy()?;
    }
    if args.first().is_some_and(|it| ["failover", "suspicion", "distance"].contains(&it.as_str())) {
        fault_programs()?;
    }
    if args.first().is_some_and(|bench| bench == "backup") && !on_path("pgbackrest") {
        install(&["pgbackrest"])?;
    }
    let mut words = BENCH.to_vec();
    words.extend(args.iter().map(String::as_str));
    let dynalite;
    if args.first().is_some_and(|bench| bench == "tables") {
        dynalite = format!("--dynalite={}/node_modules/.bin/dynalite", dynamodb_programs()?);
        words.push(&dynalite);
    }
    let python;
    if args.first().is_some_and(|bench| bench == "continuity") {
        let requirements = root()?.join("crates/e2e/drivers/django/requirements.txt");
        let program = drivers::python(&requirements, &target()?.join("drivers/django"))?;
        python = format!("--python={}", program.display());
        words.push(&python);
    }
    run(&words, &[])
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
    run(&words, &[("QUORATE_BIN", &program)])
}
