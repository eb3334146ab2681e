//! Runs the tests whose needs are met, and records the outcome of every test.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

use super::jobs::{self, Ended, Job};
use super::needs::{Need, Supplies, Unmet, Variables};
use super::results::Results;
use super::suites::{self, Test};
use super::times::{self, Times};
use super::{e2e, plan, rerun};

/// The test program that takes longest. Its tests mostly wait for servers.
const LONGEST: &str = "gateway::it";

/// How many of the tests without clusters run at the same time.
pub struct Load {
    /// Test programs.
    suites: usize,
    /// Tests within [`LONGEST`], and within any other program.
    tests: [&'static str; 2],
}

/// Keeps two processors busy.
pub const QUICK: Load = Load { suites: 2, tests: ["4", "2"] };
/// Fewer failures because the machine is too slow.
pub const CALM: Load = Load { suites: 1, tests: ["2", "2"] };

pub struct Runner {
    pub results: Results,
    pub supplies: Supplies,
    /// The variables of all tests.
    pub variables: Variables,
    /// Gets a directory for each failed job, with its output and its nodes' logs.
    failures: PathBuf,
    /// The number of jobs so far.
    jobs: usize,
}

impl Runner {
    pub fn new(supplies: Supplies, failures: PathBuf) -> Self {
        Self { results: Results::default(), supplies, variables: Vec::new(), failures, jobs: 0 }
    }

    /// Makes all later end-to-end tests run all their repetitions and combinations.
    pub fn use_all_repetitions(&mut self) {
        self.variables.push(("QUORATE_E2E_SOAK", "1".to_owned()));
    }

    /// Runs tests that are all end-to-end tests, or all other tests. Fails if one of them does.
    pub fn run(&mut self, tests: &[Test], load: &Load, times: &mut Times) -> Result<()> {
        let failed_before = self.results.failed.len();
        let tests: Vec<_> = tests.iter().filter(|test| self.admit(test)).cloned().collect();
        let ended = if tests.iter().any(Test::is_end_to_end) {
            self.end_to_end(&tests)?
        } else {
            self.units(&tests, load)?
        };
        let again = self.record(&ended, rerun::is_allowed(&ended), times)?;
        let ended = self.run_jobs(again, 1)?;
        self.record(&ended, false, times)?;
        let failed = self.results.failed[failed_before..].iter().map(|(test, _)| test.as_str());
        let failed = Vec::from_iter(failed);
        ensure!(failed.is_empty(), "failed: {}", failed.join(", "));
        Ok(())
    }

    /// Supplies a test's needs, and returns whether it can run. If it cannot, records why.
    fn admit(&mut self, test: &Test) -> bool {
        let (list, reason) = match self.supplies.get(&test.mark.needs) {
            Ok(_) => return true,
            Err(Unmet::Unavailable(reason)) => (&mut self.results.skipped, reason),
            Err(Unmet::Failed(reason)) => (&mut self.results.failed, reason),
        };
        list.push((format!("{}: {}", test.suite.package(), test.name), reason));
        false
    }

    /// Runs one process for each test program.
    fn units(&mut self, tests: &[Test], load: &Load) -> Result<Vec<Ended>> {
        let mut jobs = Vec::new();
        for tests in tests.chunk_by(|a, b| a.suite == b.suite) {
            let name = &tests[0].suite.name;
            let threads = load.tests[usize::from(name != LONGEST)];
            jobs.push(self.job(name, &Vec::from_iter(tests), threads)?);
        }
        // Start the longest programs first: those of `tests/it`, which use servers.
        jobs.sort_by_key(|job| (job.name != LONGEST, !job.name.ends_with("::it")));
        self.run_jobs(jobs, load.suites)
    }

    fn end_to_end(&mut self, tests: &[Test]) -> Result<Vec<Ended>> {
        let mut jobs = Vec::new();
        for (place, (name, tests)) in e2e::processes(tests).into_iter().enumerate() {
            let job = self.job(name, &tests, "2")?;
            jobs.push(job.env(&[("QUORATE_E2E_PLACE", place.to_string())]));
        }
        let is_alone = tests.iter().any(|test| test.mark.is_alone);
        self.run_jobs(jobs, if is_alone { 1 } else { plan::CLUSTERS })
    }

    /// The job for admitted tests of one program.
    fn job(&mut self, name: &str, tests: &[&Test], threads: &str) -> Result<Job> {
        let needs: Vec<_> = tests.iter().flat_map(|test| &test.mark.needs).collect();
        let suite = &tests[0].suite;
        let program = if needs.contains(&&Need::Optimized) {
            suites::optimized(suite)?
        } else {
            suite.program.clone()
        };
        let supplied = self.supplies.get(needs).ok().context("a test was not admitted")?;
        let names: Vec<_> = tests.iter().map(|test| test.name.as_str()).collect();
        let job = Job::new(name, program, suite.dir.clone(), &names);
        Ok(job.env(&self.variables).env(&supplied).args(&["--test-threads", threads]))
    }

    /// Gives each job a directory of its own, so that a second run overwrites nothing.
    fn run_jobs(&mut self, mut jobs: Vec<Job>, at_once: usize) -> Result<Vec<Ended>> {
        for job in &mut jobs {
            self.jobs += 1;
            job.logs = self.failures.join(format!("{}-{}", self.jobs, job.name.replace("::", "-")));
        }
        jobs::run(jobs, at_once)
    }

    /// Records outcomes and durations. Returns the jobs for a second run, if one is allowed.
    fn record(&mut self, ended: &[Ended], reruns: bool, times: &mut Times) -> Result<Vec<Job>> {
        let mut again = Vec::new();
        for one in ended {
            for (name, took) in times::of_suite(&one.output) {
                times.test(name.to_owned(), took);
            }
            keep_failure(one)?;
            let failed = one.failed();
            let passed = one.job.tests.iter().filter(|test| !failed.contains(&test.as_str()));
            self.results.passed += passed.count();
            for test in failed {
                let entry = (test.to_owned(), format!("see {}", one.job.logs.display()));
                if reruns {
                    self.results.rerun.push(entry);
                    again.push(one.job.clone().only(test));
                } else {
                    self.results.failed.push(entry);
                }
            }
        }
        // This succeeds only if no failure is kept there.
        let _ = fs::remove_dir(&self.failures);
        Ok(again)
    }
}

/// Prints a failed job's output, and stores it beside its logs. Removes the logs of any other job.
fn keep_failure(ended: &Ended) -> Result<()> {
    let logs = &ended.job.logs;
    if ended.passed {
        // Only tests with clusters leave logs.
        let _ = fs::remove_dir_all(logs);
        return Ok(());
    }
    println!("\n--- {}\n{}", ended.job.name, ended.output);
    fs::create_dir_all(logs)
        .and_then(|()| fs::write(logs.join("output.txt"), &ended.output))
        .with_context(|| format!("cannot keep a failure's output in {}", logs.display()))
}

#[cfg(test)]
mod tests;
