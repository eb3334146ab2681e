//! Provides what tests need, and runs them.

use std::collections::btree_map::{BTreeMap, Entry};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

use super::areas::Area;
use super::jobs::{self, Ended, Job};
use super::mark::Need;
use super::suites::{self, Suite, Test};
use super::templates::Templates;
use super::times::{self, Times};
use super::{e2e, patience, plan};
use crate::setup::{
    NEWER, dynamodb_programs, install, object_stores, on_path, other_version, target,
    version_before, version_that_fits,
};
use crate::upgrade::released;

/// The test program that takes longest. Its tests mostly wait for servers.
const LONGEST: &str = "gateway::it";
/// Names the programs of the version that `--postgres` has chosen.
const CHOSEN_POSTGRES: &str = "QUORATE_E2E_POSTGRES_BIN";

/// How much runs at the same time.
pub struct Load {
    /// Test programs.
    suites: usize,
    /// Tests within [`LONGEST`], and within any other program.
    tests: [&'static str; 2],
    /// Clusters of end-to-end tests. With too many, nodes get too little processor time, and fail
    /// over.
    clusters: usize,
}

/// Keeps two processors busy.
pub const QUICK: Load = Load { suites: 2, tests: ["4", "2"], clusters: 4 };
/// Fewer failures because the machine is too slow.
pub const CALM: Load = Load { suites: 1, tests: ["2", "2"], clusters: plan::CLUSTERS };

type Variables = Vec<(&'static str, String)>;

pub struct Runner {
    /// The variables of all end-to-end tests.
    variables: Variables,
    /// The variables that name the programs of each need so far.
    provided: BTreeMap<Need, Variables>,
    /// Whether the build has the features for object stores and encryption.
    has_stores: bool,
    _templates: Templates,
}

impl Runner {
    /// A runner whose end-to-end tests use `program`.
    pub fn new(program: &Path, has_stores: bool) -> Result<Self> {
        let templates = Templates::new()?;
        let variables = vec![
            ("QUORATE_BIN", program.display().to_string()),
            // A release has no removable safety mechanisms, so these tests use the debug build.
            ("QUORATE_SABOTAGE_BIN", built()?.display().to_string()),
            ("QUORATE_E2E_TEMPLATES", templates.0.clone()),
        ];
        Ok(Self { variables, provided: BTreeMap::new(), has_stores, _templates: templates })
    }

    /// Downloads the chosen PostgreSQL version, or else the one for tests that need a newer one.
    pub fn use_postgres(&mut self, chosen: Option<u32>) -> Result<()> {
        if let Some(major) = chosen {
            self.variables.push((CHOSEN_POSTGRES, other_version(major)?));
            return Ok(());
        }
        match other_version(NEWER) {
            Ok(bin) => self.variables.push(("QUORATE_E2E_POSTGRES_NEW", bin)),
            Err(error) => println!("tests that need PostgreSQL {NEWER} DO NOT RUN: {error:#}"),
        }
        match version_before(NEWER) {
            Ok(bin) => self.variables.extend(bin.map(|bin| ("QUORATE_E2E_POSTGRES_OLD", bin))),
            Err(error) => println!("major upgrades start from the installed version: {error:#}"),
        }
        Ok(())
    }

    /// Makes all later end-to-end tests run all their repetitions and combinations.
    pub fn use_all_repetitions(&mut self) {
        self.variables.push(("QUORATE_E2E_SOAK", "1".to_owned()));
    }

    /// Runs tests that are all end-to-end tests, or all other tests.
    pub fn run(&mut self, tests: &[Test], load: &Load, times: &mut Times) -> Result<()> {
        if tests.iter().any(Test::is_end_to_end) {
            self.end_to_end(tests, load, times)
        } else {
            self.units(tests, load, times)
        }
    }

    /// Runs one process for each test program.
    fn units(&mut self, tests: &[Test], load: &Load, times: &mut Times) -> Result<()> {
        let mut jobs = Vec::new();
        let chosen = self.variables.iter().filter(|(name, _)| *name == CHOSEN_POSTGRES);
        let chosen: Vec<_> = chosen.cloned().collect();
        for tests in tests.chunk_by(|a, b| a.suite == b.suite) {
            let name = &tests[0].suite.name;
            let threads = load.tests[usize::from(name != LONGEST)];
            jobs.push(self.job(name, &Vec::from_iter(tests), threads)?.env(&chosen));
        }
        // Start the longest programs first: those of `tests/it`, which use servers.
        jobs.sort_by_key(|job| (job.name != LONGEST, !job.name.ends_with("::it")));
        conclude(&jobs::run(jobs, load.suites)?, times)
    }

    fn end_to_end(&mut self, tests: &[Test], load: &Load, times: &mut Times) -> Result<()> {
        let mut jobs = Vec::new();
        for (place, (name, tests)) in e2e::processes(tests).into_iter().enumerate() {
            let job = self.job(name, &tests, "2")?.env(&self.variables);
            jobs.push(job.env(&[("QUORATE_E2E_PLACE", place.to_string())]));
        }
        let is_alone = tests.iter().any(|test| test.mark.is_alone);
        let ended = jobs::run(jobs, if is_alone { 1 } else { load.clusters })?;
        let Some(slow) = patience::waited_in_vain(&ended) else { return conclude(&ended, times) };
        println!("timed out, so they run again, one at a time: {}", slow.join(", "));
        let (first, failed): (Vec<_>, Vec<_>) = ended.into_iter().partition(|one| one.passed);
        let again = failed.iter().flat_map(|one| {
            patience::failed(&one.output).into_iter().map(|name| one.job.clone().only(name))
        });
        let again = jobs::run(again.collect(), 1)?;
        conclude(&first.into_iter().chain(again).collect::<Vec<_>>(), times)?;
        println!("passed only in the second run, find out why: {}", slow.join(", "));
        Ok(())
    }

    /// The job for tests of one program. Provides what they need.
    fn job(&mut self, name: &str, tests: &[&Test], threads: &str) -> Result<Job> {
        let mut needs = tests.iter().flat_map(|test| test.mark.needs.clone()).collect::<Vec<_>>();
        // Any test of backups may use the stores, except the short end-to-end tests.
        let uses_stores = |test: &&Test| {
            test.area() == Area::Backup && (test.mark.is_long || !test.is_end_to_end())
        };
        needs.extend((self.has_stores && tests.iter().any(uses_stores)).then_some(Need::Stores));
        needs.sort();
        needs.dedup();
        let suite = &tests[0].suite;
        let program = if needs.contains(&Need::Optimized) {
            optimized(suite)?
        } else {
            suite.program.clone()
        };
        let names: Vec<_> = tests.iter().map(|test| test.name.as_str()).collect();
        let mut job = Job::new(name, program, suite.dir.clone(), &names);
        for need in needs {
            job = match self.provided.entry(need) {
                Entry::Occupied(known) => job.env(known.get()),
                Entry::Vacant(new) => job.env(new.insert(provide(need)?)),
            };
        }
        Ok(job.args(&["--test-threads", threads]))
    }
}

/// The debug build of Quorate, built together with the tests.
pub fn built() -> Result<PathBuf> {
    Ok(target()?.join("debug/quorate"))
}

/// Installs a Debian package, unless its program of the same name exists.
pub fn install_missing(package: &str) -> Result<()> {
    if on_path(package) { Ok(()) } else { install(&[package]) }
}

/// Installs or builds programs. Returns the variables that name them.
fn provide(need: Need) -> Result<Variables> {
    match need {
        Need::Faketime => install_missing("faketime").map(|()| Vec::new()),
        Need::Patroni => Ok(vec![("QUORATE_TEST_PATRONI", crate::setup::patroni()?)]),
        Need::Slapd => crate::setup::slapd().map(|()| Vec::new()),
        Need::Postgres16 => Ok(vec![("QUORATE_E2E_POSTGRES_16", version_that_fits(16, NEWER)?)]),
        Need::Balancers => {
            ["haproxy", "keepalived"].into_iter().try_for_each(install_missing).map(|()| Vec::new())
        }
        Need::Aws => Ok(vec![("QUORATE_TEST_DYNAMODB", dynamodb_programs()?)]),
        Need::Stores => install_missing("age").and_then(|()| object_stores()),
        Need::Optimized => Ok(Vec::new()),
        Need::Release(release) => {
            let variable = |path: PathBuf| ("QUORATE_RELEASED_BIN", path.display().to_string());
            Ok(Vec::from_iter(released(release)?.map(variable)))
        }
    }
}

/// Builds a test program again, with the profile `test`.
fn optimized(suite: &Suite) -> Result<PathBuf> {
    let manifest = suite.dir.join("Cargo.toml").display().to_string();
    let which = suite.name.split_once("::").map_or(vec!["--lib"], |(_, name)| vec!["--test", name]);
    let words = ["cargo", "test", "--no-run", "--manifest-path", &manifest];
    let built = suites::build(&[&words[..], &which].concat())?.pop();
    Ok(built.with_context(|| format!("cargo did not build {}", suite.name))?.program)
}

/// Records the durations, prints the output of failed jobs, and fails if there are any.
fn conclude(ended: &[Ended], times: &mut Times) -> Result<()> {
    let (mut passed, mut failed) = (0, Vec::new());
    for one in ended {
        let broken = patience::failed(&one.output);
        for (name, took) in times::of_suite(&one.output) {
            times.test(name.to_owned(), took);
            passed += usize::from(!broken.contains(&name));
        }
        if !one.passed {
            println!("\n--- {}\n{}", one.job.name, one.output);
            // If no test failed, the test program itself crashed.
            let names = if broken.is_empty() { vec![one.job.name.as_str()] } else { broken };
            failed.extend(names);
        }
    }
    println!("\n{passed} passed, {} failed", failed.len());
    if failed.is_empty() { Ok(()) } else { bail!("failed: {}", failed.join(", ")) }
}
