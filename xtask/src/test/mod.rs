//! `cargo xtask test`: builds the tests, runs a plan of them, and measures each step.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use clap::Args;

use crate::drivers::{Drivers, drivers};
use crate::fuzz::seeds;
use crate::setup::{build, postgresql};
use crate::upgrade::released;
use areas::Area;
use commits::Commits;
use plan::{Group, Plan, Selection, Work};
use runner::{CALM, Load, QUICK, Runner};
use times::Times;

mod areas;
mod commits;
mod e2e;
mod jobs;
pub mod mark;
mod patience;
mod plan;
mod runner;
mod suites;
mod templates;
mod times;

/// The highest nice value.
const LOWEST_PRIORITY: i32 = 19;

/// Options of `cargo xtask test`.
#[derive(Debug, Args)]
pub struct Test {
    /// Skip the end-to-end tests.
    #[arg(long)]
    quick: bool,
    /// Run all tests, or all tests of one area. Adds the long tests, upgrades, the model checker,
    /// the fuzzers' seeds, drivers, object stores and encryption.
    #[arg(long, value_name = "AREA")]
    soak: Option<Option<Area>>,
    /// Add the upgrade test, and then groups of long tests until this time is used, as CI does.
    /// The areas that the newest commits changed come first.
    #[arg(long, value_name = "MINUTES")]
    budget: Option<u32>,
    /// The part of the budget that earlier commands have used.
    #[arg(long, value_name = "SECONDS", requires = "budget")]
    spent: Option<u64>,
    /// Run only the end-to-end tests whose names contain this, also long ones.
    #[arg(long)]
    only: Option<String>,
    /// Run the tests on this PostgreSQL version (16 or 18) instead of the installed one. Downloads
    /// it with micromamba. A few crates' own tests still use the installed one.
    #[arg(long)]
    postgres: Option<u32>,
    /// Use a release instead of a debug build for end-to-end tests and drivers.
    #[arg(long)]
    release: bool,
    /// Use this program for end-to-end tests and drivers, such as the one from `cargo xtask
    /// release`.
    #[arg(long, conflicts_with = "release")]
    bin: Option<PathBuf>,
}

impl Test {
    fn selection(&self) -> Selection<'_> {
        Selection {
            has_marked: self.soak.is_some() || self.budget.is_some() || self.only.is_some(),
            has_units: self.only.is_none(),
            has_end_to_end: !self.quick,
            area: self.soak.flatten(),
            only: self.only.as_deref(),
        }
    }
}

/// Runs the tests, prints the durations of the steps, and writes all durations to a file.
pub fn test(options: &Test) -> Result<()> {
    let mut times = Times::default();
    if let Some(spent) = options.spent {
        times.earlier(Duration::from_secs(spent));
    }
    let done = steps(options, &mut times);
    println!("\n{}durations of all tests: {}", times.summary(), Times::file()?.display());
    done
}

fn steps(options: &Test, times: &mut Times) -> Result<()> {
    // Users restore with zstd, without Quorate.
    times.step("install what is missing", |_| {
        postgresql()?;
        runner::install_missing("zstd")?;
        crate::setup::fault_programs()
    })?;
    let selection = options.selection();
    let tests = times.step("build", |_| build_tests(&selection))?;
    let plan = Plan::new(tests, &selection, &Commits::read()?);
    ensure!(!plan.is_empty(), "these options select no test: check the value of --only");
    let program = match &options.bin {
        Some(bin) => {
            bin.canonicalize().with_context(|| format!("cannot find {}", bin.display()))?
        }
        None if options.release => times.step("build the release", |_| build(true))?,
        None => runner::built()?,
    };
    let mut runner = Runner::new(&program, selection.has_marked)?;
    if selection.has_end_to_end || options.postgres.is_some() {
        times.step("download PostgreSQL", |_| runner.use_postgres(options.postgres))?;
    }
    if options.soak.is_some() {
        runner.use_all_repetitions();
    }
    main_tests(&plan, &mut runner, if options.soak.is_some() { &CALM } else { &QUICK }, times)?;
    if options.budget.is_some() {
        runner.use_all_repetitions();
    }
    let budget = options.budget.map_or(Duration::MAX, |minutes| Duration::from_secs(60) * minutes);
    long_tests(&plan.long, budget, &mut runner, &program, times)
}

/// Builds Quorate and the test programs, and lists their tests.
fn build_tests(selection: &Selection<'_>) -> Result<Vec<suites::Test>> {
    // The feature `sabotage` lets tests switch off a safety mechanism, to show that other tests
    // would notice its absence.
    let mut words = vec!["cargo", "build", "--tests", "--bins", "--features", "quorate/sabotage"];
    // The libraries for object stores and encryption take 70 processor seconds to compile.
    words.extend((!selection.has_marked).then_some("--no-default-features"));
    if selection.has_units {
        words.push("--workspace");
    } else {
        // The workspace's tests use this feature, and most dependencies are built on tokio.
        words.extend(["-p", "quorate-e2e", "-p", "quorate", "--features", "tokio/test-util"]);
    }
    let lists: Result<Vec<_>> = suites::build(&words)?.into_iter().map(suites::list).collect();
    Ok(lists?.concat())
}

/// Runs the tests that no budget leaves out. Meanwhile, builds the earlier releases for the
/// upgrades: tests often wait for servers, and leave a quarter of the processor time unused.
fn main_tests(plan: &Plan, runner: &mut Runner, load: &Load, times: &mut Times) -> Result<()> {
    let releases: BTreeSet<_> = plan.upgrades.iter().filter_map(|t| t.mark.release()).collect();
    let mut run = |name, tests: &[suites::Test], times: &mut Times| match tests {
        [] => Ok(()),
        tests => times.step(name, |times| runner.run(tests, load, times)),
    };
    std::thread::scope(|scope| {
        let building = scope.spawn(|| {
            // On Linux, this changes only the calling thread and the processes that it starts.
            rustix::process::nice(LOWEST_PRIORITY).context("cannot lower a build's priority")?;
            releases.iter().try_for_each(|release| released(release).map(drop))
        });
        run("unit tests", &plan.units, times)?;
        run("end-to-end tests", &plan.end_to_end, times)?;
        let join = || building.join().map_err(|_| anyhow!("a build panicked"))?;
        if releases.is_empty() {
            return join();
        }
        times.step("wait for the build of the earlier release", |_| join())
    })?;
    run("upgrade tests", &plan.upgrades, times)
}

/// Runs each group that fits into the budget, also after a failure.
fn long_tests(
    groups: &[Group],
    budget: Duration,
    runner: &mut Runner,
    program: &Path,
    times: &mut Times,
) -> Result<()> {
    let mut failures = Vec::new();
    for group in groups {
        if !group.fits(times.used(), budget) {
            times.leave_out(&group.name, group.expected);
            continue;
        }
        let done = times.step(&group.name, |times| match &group.work {
            Work::Tests(tests) => runner.run(tests, &CALM, times),
            Work::Seeds => seeds(),
            Work::Drivers => drivers(&Drivers::of_test(program.to_owned())),
        });
        failures.extend(done.err().map(|error| format!("{}: {error:#}", group.name)));
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}
