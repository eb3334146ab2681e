//! The command line of `cargo xtask calm-day`.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Result;
use quorate_e2e::attack::stop_at_interrupt;
use quorate_e2e::binary::Binary;
use quorate_e2e::calm_day::{CalmDay, Chore, Deaths};
use quorate_e2e::postgres;

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Duration in minutes, after the servers' start. Each chore runs at least once.
    #[arg(long, default_value = "20", value_parser = crate::minutes)]
    minutes: Duration,
    /// Seed of all choices. Default: a new one each time.
    #[arg(long)]
    seed: Option<u64>,
    /// The `quorate` program. Default: `QUORATE_BIN`, or the newest build.
    #[arg(long, value_name = "PATH")]
    bin: Option<PathBuf>,
    /// Directory of PostgreSQL's programs. `cargo xtask calm-day` also takes `--postgres MAJOR`.
    #[arg(long, value_name = "DIR")]
    postgres_bin: Option<PathBuf>,
    /// Begin with a plain server that has the data, and take it over.
    #[arg(long)]
    take_over: bool,
    /// When to kill the writer, once in each round.
    #[arg(long, value_enum, value_name = "WHEN", default_value_t = Deaths::Never)]
    dying_writers: Deaths,
    /// Only these chores, separated by commas. Default: all.
    #[arg(long, value_enum, value_delimiter = ',')]
    chores: Vec<Chore>,
    /// Directory for the logs of a failed day.
    #[arg(long, default_value = "target/calm-day", value_name = "DIR")]
    keep: PathBuf,
}

pub(crate) fn run(options: Options) -> Result<ExitCode> {
    let day = CalmDay {
        seed: options.seed.unwrap_or(UNIX_EPOCH.elapsed()?.as_secs() % 1_000_000),
        time: options.minutes,
        binary: options.bin.map_or_else(Binary::find, Binary::at)?,
        programs: std::path::absolute(options.postgres_bin.map_or_else(postgres::bin_dir, Ok)?)?,
        takes_over: options.take_over,
        deaths: options.dying_writers,
        chores: if options.chores.is_empty() { Chore::all() } else { options.chores },
        keep: options.keep,
    };
    let (seed, stop) = (day.seed, Arc::default());
    stop_at_interrupt(&stop);
    eprintln!(
        "seed {seed}: starting {} with {}",
        day.binary.path().display(),
        day.programs.display()
    );
    let verdict = day.run(&stop)?;
    println!("\nseed {seed}\n{verdict}");
    Ok(if verdict.is_good() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
