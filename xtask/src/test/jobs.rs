//! Runs test programs in parallel and measures each. A job is one process, which runs one test,
//! several tests or a whole suite.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Starts a job in a session of its own, and kills it if the runner dies.
///
/// Linux may share processors equally among sessions, and each of PostgreSQL's processes has one. In
/// the runner's session, all tests and the builds beside them would get as much time as one backend.
const LAUNCHER: [&str; 4] = ["setsid", "setpriv", "--pdeathsig", "KILL"];

/// A test program with its arguments.
#[derive(Debug, Clone)]
pub struct Job {
    pub name: String,
    pub tests: Vec<String>,
    /// The directory into which its clusters copy their logs.
    pub logs: PathBuf,
    program: PathBuf,
    args: Vec<String>,
    /// The working directory. Tests expect their package's directory.
    dir: PathBuf,
    env: Vec<(String, String)>,
}

impl Job {
    /// A job that runs these tests of a program, whatever their marks, and prints the duration of
    /// each.
    pub fn new(name: &str, program: PathBuf, dir: PathBuf, tests: &[&str]) -> Self {
        let options = ["-Z", "unstable-options", "--report-time", "--include-ignored", "--exact"];
        let args = options.iter().chain(tests).map(|&arg| arg.to_owned()).collect();
        // `--report-time` is unstable. With this variable, a stable compiler's test harness accepts
        // it.
        let env = vec![("RUSTC_BOOTSTRAP".to_owned(), "1".to_owned())];
        let tests = tests.iter().map(|&test| test.to_owned()).collect();
        Self { name: name.to_owned(), tests, logs: PathBuf::new(), program, args, dir, env }
    }

    /// The same program and variables, for one test.
    #[must_use]
    pub fn only(self, test: &str) -> Self {
        let job = Self::new(test, self.program, self.dir, &[test]);
        Self { env: self.env, ..job }
    }

    #[must_use]
    pub fn args(mut self, args: &[&str]) -> Self {
        self.args.extend(args.iter().map(|&arg| arg.to_owned()));
        self
    }

    #[must_use]
    pub fn env(mut self, env: &[(&str, String)]) -> Self {
        self.env.extend(env.iter().map(|(k, v)| ((*k).to_owned(), v.clone())));
        self
    }
}

/// The result of a job.
#[derive(Debug)]
pub struct Ended {
    pub job: Job,
    pub passed: bool,
    pub took: Duration,
    /// Standard output and standard error.
    pub output: String,
}

impl Ended {
    /// The tests that did not report success, or the job's name if its program failed after them.
    pub fn failed(&self) -> Vec<&str> {
        if self.passed {
            return Vec::new();
        }
        let has_failed = |test: &&str| !self.output.contains(&format!("test {test} ... ok"));
        let failed: Vec<_> = self.job.tests.iter().map(String::as_str).filter(has_failed).collect();
        if failed.is_empty() { vec![&self.job.name] } else { failed }
    }
}

/// Starts the jobs in this order, at most `at_once` at a time, and prints a line when one ends.
pub fn run(jobs: Vec<Job>, at_once: usize) -> Result<Vec<Ended>> {
    raise_open_files()?;
    let all = jobs.len();
    let waiting = Mutex::new(VecDeque::from(jobs));
    let ended = Mutex::new(Vec::with_capacity(all));
    let next = || waiting.lock().unwrap_or_else(PoisonError::into_inner).pop_front();
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..at_once)
            .map(|_| {
                scope.spawn(|| -> Result<()> {
                    while let Some(job) = next() {
                        let one = run_one(job)?;
                        let mut ended = ended.lock().unwrap_or_else(PoisonError::into_inner);
                        ended.push(one);
                        let one = &ended[ended.len() - 1];
                        let how = if one.passed { "ok    " } else { "FAILED" };
                        let (seconds, name) = (one.took.as_secs_f64(), &one.job.name);
                        println!("{how} {seconds:6.1} s  {name}  ({} of {all})", ended.len());
                    }
                    Ok(())
                })
            })
            .collect();
        let join = |worker: std::thread::ScopedJoinHandle<'_, Result<()>>| {
            worker.join().map_err(|_| anyhow::anyhow!("a thread that runs tests panicked"))?
        };
        workers.into_iter().try_for_each(join)
    })?;
    Ok(ended.into_inner().unwrap_or_else(PoisonError::into_inner))
}

/// A user's shell often allows 1024 open files, which is too few for tests with many clients.
fn raise_open_files() -> Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
        .context("cannot raise the limit of open files")
}

fn run_one(job: Job) -> Result<Ended> {
    let begun = Instant::now();
    let (mut reader, writer) = std::io::pipe()?;
    let mut command = Command::new(LAUNCHER[0]);
    command.args(&LAUNCHER[1..]).arg(&job.program);
    command.args(&job.args).current_dir(&job.dir).stdin(Stdio::null());
    command.envs(job.env.iter().map(|(k, v)| (k, v)));
    command.env("QUORATE_E2E_LOGS", &job.logs);
    command.stdout(writer.try_clone()?).stderr(writer);
    let mut child =
        command.spawn().with_context(|| format!("cannot run {}", job.program.display()))?;
    // `command` has the pipe's write end: while it exists, `read_to_end` does not return.
    drop(command);
    let mut output = Vec::new();
    std::io::Read::read_to_end(&mut reader, &mut output)?;
    let passed = child.wait()?.success();
    let output = String::from_utf8_lossy(&output).into_owned();
    Ok(Ended { job, passed, took: begun.elapsed(), output })
}
