//! Developer commands: `cargo xtask …`.

// In a binary, `pub` can only mean "for the other modules".
#![allow(unreachable_pub)]

use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, Subcommand};

mod api;
mod attack_drivers;
mod check;
mod compare;
mod cycles;
mod demo;
mod drivers;
mod fuzz;
mod manual;
mod metrics;
mod notices;
mod package;
mod page;
mod performance;
mod regress;
mod release;
mod run;
mod scripts;
mod setup;
mod site;
mod supervise;
mod test;
mod upgrade;

/// Developer commands of Quorate.
#[derive(Debug, Parser)]
#[command(name = "xtask")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a demo cluster of three nodes. Installs PostgreSQL if it is missing, and builds Quorate.
    Demo {
        /// Arguments for `quorate demo`; default: --hurt --seconds 40.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Build a release that is optimized for typical work (profile-guided optimization).
    ///
    /// Builds twice: the first build measures which code a cluster under load uses.
    Release(release::Release),
    /// Build a Debian package, an RPM and a tar file for amd64 and arm64, into target/package.
    ///
    /// Installs rpm, and the compiler and emulator for the other architecture, if they are missing.
    Package(package::Package),
    /// Run the quick tests, or more. Installs PostgreSQL if it is missing.
    Test(test::Test),
    /// Run all tests on PostgreSQL 18, and those of failover and the gateway on 15 to 19.
    ///
    /// Takes hours. Each run continues with the tests that have not passed, and writes the results
    /// to docs/concepts/proof.md and TESTS.md.
    ReleaseCheck(test::release_check::ReleaseCheck),
    /// Run a command until standard input closes, and leave none of its processes behind.
    #[command(hide = true)]
    Supervise { words: Vec<String> },
    /// Test database drivers through the gateways of a cluster, also with psycopg's own tests.
    Drivers(drivers::Drivers),
    /// Run PostgreSQL's regression tests through a gateway, or under an upgrade, a copy, a region or
    /// a stream.
    Regress(regress::Regress),
    /// Fuzz the readers of the wire protocol, the SQL classifier, the login, DynamoDB's
    /// requests and WAL records, for a minute each.
    Fuzz(fuzz::Fuzz),
    /// Test the web page in a browser, with a simulated cluster or, with --live, a real one.
    /// Installs Chromium and Node.js if they are missing.
    Page(page::Page),
    /// Check a node's metrics, the Prometheus rules and the dashboard with promtool and Prometheus.
    /// Unpacks them if they are missing.
    Metrics,
    /// Test the HTTP API of a demo cluster with requests generated from its OpenAPI description.
    Api(api::Api),
    /// Simulate clusters with random faults. Runs the real decisions; all else is simulated.
    Sim {
        /// Arguments for the simulator, such as --seeds 20000 --minutes 5; `--help` lists them.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Inject faults into real clusters under load, and check that clients got correct results.
    Attack {
        /// Arguments for the attack, such as `--minutes 10 --seed 7`; `--help` lists them.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Compare the gateway with PostgreSQL on random sequences of messages, also under faults.
    #[command(disable_help_flag = true)]
    Compare {
        /// Arguments such as `--minutes 20 --seed 7 --postgres 18`; `--help` lists them.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Run clients and a DBA's chores on a cluster and on plain PostgreSQL, and check that the
    /// cluster does no worse.
    #[command(disable_help_flag = true)]
    CalmDay {
        /// Arguments such as `--minutes 20 --take-over --postgres 18`; `--help` lists them.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Check formatting, lints, licences and the project's own rules. Changes nothing.
    Check,
    /// Build the manual as a web site with search, into target/site, and check its links.
    /// Downloads mdBook if it is missing.
    Site,
    /// Run a benchmark with real processes: failover, suspicion, gateway, reads, stack, size,
    /// backup, distance, continuity, regions, shards, tables, demo, idle, cpu-load.
    Bench {
        /// Arguments for the benchmark; `--help` lists them.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Measure one optimized build, and write the tables of docs/reference/performance.md.
    ///
    /// Needs root and an idle host. Each run continues with the benchmarks that have no result.
    Performance(performance::Performance),
}

fn main() -> ExitCode {
    match perform(Cli::parse().command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // With `RUST_BACKTRACE`, returning the error would bury it under this program's frames.
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn perform(command: Command) -> Result<()> {
    match command {
        Command::Demo { args } => run::demo(&args),
        Command::Release(options) => release::release(&options),
        Command::Package(options) => package::package(&options),
        Command::Test(options) => test::test(&options),
        Command::ReleaseCheck(options) => test::release_check::release_check(&options),
        Command::Supervise { words } => supervise::supervise(&words),
        Command::Drivers(options) => drivers::drivers(&options),
        Command::Regress(options) => regress::regress(&options),
        Command::Fuzz(options) => fuzz::fuzz(&options),
        Command::Page(options) => page::page(&options),
        Command::Metrics => metrics::metrics(),
        Command::Api(options) => api::api(&options),
        Command::Sim { args } => run::sim(&args),
        Command::Attack { args } => run::attack(&args),
        Command::Compare { args } => compare::compare(&args),
        Command::CalmDay { args } => compare::calm_day(&args),
        Command::Check => check::check(),
        Command::Site => site::site(),
        Command::Bench { args } => run::bench(&args),
        Command::Performance(options) => performance::performance(&options),
    }
}
