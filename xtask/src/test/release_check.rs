//! `cargo xtask release-check`: runs every test that its journal does not show as passed.
//!
//! Unlike `cargo xtask test`, it records each result at once, goes on after a failure, and never
//! repeats a test within one run.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use clap::{Args, value_parser};

use super::plan::{CLUSTERS, Selection};
use super::templates::Templates;
use crate::setup::{self, NEWEST, OLDEST, root, target};
use cases::{Case, Server};
use host::Host;
use journal::{Journal, Outcome};
use report::Report;
use schedule::Schedule;

mod cases;
mod host;
mod journal;
mod process;
mod report;
mod schedule;
#[cfg(test)]
mod tests;

/// The page that gets the table of results.
const PROOF: &str = "docs/concepts/proof.md";
/// The page that gets their commits, and the names of the tests that did not simply pass.
const TESTS: &str = "TESTS.md";
/// This program, even after cargo has replaced its file.
static XTASK: LazyLock<String> = LazyLock::new(|| format!("/proc/{}/exe", std::process::id()));

/// Options of `cargo xtask release-check`.
#[derive(Debug, Default, Args)]
pub struct ReleaseCheck {
    /// The results so far. Copy this file to continue on another machine, and delete it to start
    /// over. Default: target/release-check/journal.jsonl.
    #[arg(long, value_name = "FILE")]
    journal: Option<PathBuf>,
    /// Stop after this time. Only a build or a download can overrun it. With 0, only report.
    #[arg(long)]
    minutes: Option<u32>,
    /// Run only the tests on this version of PostgreSQL. Can be repeated.
    #[arg(long, value_name = "MAJOR")]
    #[arg(value_parser = value_parser!(u32).range(i64::from(OLDEST)..=i64::from(NEWEST)))]
    postgres: Vec<u32>,
    /// Run only the tests whose names contain this, such as `gateway::it`. Can be repeated.
    #[arg(long, value_name = "WORD")]
    only: Vec<String>,
    /// Leave the tests whose names contain this for a later run. Can be repeated.
    #[arg(long, value_name = "WORD")]
    except: Vec<String>,
    /// Also run the chosen tests that have passed with another commit.
    #[arg(long)]
    again: bool,
    /// Give the end-to-end tests and the drivers an optimized build. It takes longer to build, and
    /// they run faster.
    #[arg(long)]
    release: bool,
    /// Give them this program, such as a package's. Results then also name its commit.
    #[arg(long, value_name = "FILE", conflicts_with = "release")]
    bin: Option<PathBuf>,
    /// End-to-end tests that run at once. The default suits two cores.
    #[arg(long, default_value_t = CLUSTERS as u8, value_parser = value_parser!(u8).range(1..=30))]
    clusters: u8,
    /// psycopg's source, for its own tests: a checkout, or a Git repository.
    #[arg(long, value_name = "DIR|URL")]
    psycopg: Option<String>,
}

impl ReleaseCheck {
    fn chooses(&self, case: &Case) -> bool {
        let is_in_name = |word: &String| case.name.contains(word);
        let is_its_version = |major: &u32| case.server == Server::Major(*major);
        (self.postgres.is_empty() || self.postgres.iter().any(is_its_version))
            && (self.only.is_empty() || self.only.iter().any(is_in_name))
            && !self.except.iter().any(is_in_name)
    }

    /// The chosen tests that have yet to pass.
    fn due<'a>(&self, cases: &'a [Case], journal: &Journal) -> Vec<&'a Case> {
        let has_passed = |case| {
            journal.result(case).is_some_and(|entry| {
                entry.outcome == Outcome::Passed && (!self.again || entry.commit == journal.commit)
            })
        };
        cases.iter().filter(|case| self.chooses(case) && !has_passed(case)).collect()
    }

    /// Fails unless each chosen test has passed, or cannot run on this machine.
    fn verdict(&self, cases: &[Case], journal: &Journal) -> Result<()> {
        let is_skipped = |case| journal.outcome(case) == Outcome::Skipped;
        let open = self.due(cases, journal).into_iter().filter(|case| !is_skipped(case)).count();
        ensure!(open == 0, "{open} chosen tests failed or did not run: the same command runs them");
        let mut chosen = cases.iter().filter(|case| self.chooses(case));
        ensure!(!chosen.all(is_skipped), "no test ran: supply what the skipped tests need");
        Ok(())
    }
}

/// Runs the tests that are due, and reports all results of the journal.
pub fn release_check(options: &ReleaseCheck) -> Result<()> {
    let deadline = options.minutes.map(|it| Instant::now() + Duration::from_secs(60) * it);
    let dir = std::path::absolute(target()?)?.join("release-check");
    fs::create_dir_all(&dir)?;
    let file = options.journal.clone().unwrap_or_else(|| dir.join("journal.jsonl"));
    let mut commit = commit()?;
    if let Some(bin) = &options.bin {
        let version = setup::printed(&[&std::path::absolute(bin)?.to_string_lossy(), "--version"])?;
        commit = with_program(&commit, &version)?;
    }
    let mut journal = Journal::open(&file, commit)?;
    super::install_basics()?;
    let all = Selection {
        has_long: true,
        has_slow: true,
        has_units: true,
        has_end_to_end: true,
        area: None,
        only: None,
    };
    let cases = cases::all(&super::build_tests(&all)?);
    let has_any = cases.iter().any(|case| options.chooses(case));
    ensure!(has_any, "these options choose no test: check --only, --except and --postgres");

    let templates = Templates::new()?;
    let program = match &options.bin {
        Some(bin) => bin.clone(),
        None if options.release => setup::build(true)?,
        None => setup::debug_program()?,
    };
    let program = std::path::absolute(program)?;
    let mut host = Host::new(&program, &templates, options.psycopg.clone());
    let schedule = Schedule {
        deadline,
        clusters: options.clusters.into(),
        silence_min: schedule::SILENCE_MIN,
        supervisor: vec![&XTASK, "supervise", "--"],
        logs: dir.join(format!("failures/{}", UNIX_EPOCH.elapsed()?.as_secs())),
    };
    let due = options.due(&cases, &journal);
    println!("{} of {} tests are due at commit {}", due.len(), cases.len(), journal.commit);
    let done = schedule.run(&due, |case| host.prepare(case), &mut journal);

    let report = Report { cases: &cases, journal: &journal };
    let list = dir.join("report.txt");
    fs::write(&list, report.list(usize::MAX))?;
    for (name, part) in [(PROOF, report.table()), (TESTS, report.details())] {
        let page = root()?.join(name);
        fs::write(&page, report::put_into(&fs::read_to_string(&page)?, &part).context(name)?)?;
    }
    println!("\n{}\n{}", report.list(report::NAMES_SHOWN), report.table());
    println!(
        "wrote the table to {PROOF}, its commits to {TESTS}, and all names to {}",
        list.display()
    );
    done?;
    options.verdict(&cases, &journal)
}

/// The tests' commit, and the one in a program's `--version` if that is another.
fn with_program(commit: &str, version: &str) -> Result<String> {
    let built = version.trim().strip_suffix(')').and_then(|it| it.split_once("(commit "));
    let (_, built) = built.context("the program of --bin names no commit: use --release")?;
    Ok(if built == commit { commit.to_owned() } else { format!("{commit} (program {built})") })
}

/// The commit that is checked out, with `-dirty` if more than the pages with the results have changed.
fn commit() -> Result<String> {
    let git = |args: &[&str]| {
        let output = Command::new("git").current_dir(root()?).args(args).output();
        let output = output.context("cannot run git")?;
        ensure!(output.status.success(), "results must name their commit: run this in a Git clone");
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let head = git(&["rev-parse", "--short=8", "HEAD"])?;
    let changed = git(&["diff", "--name-only", "HEAD"])?;
    let is_clean = changed.lines().all(|file| [PROOF, TESTS].contains(&file));
    Ok(if is_clean { head } else { format!("{head}-dirty") })
}
