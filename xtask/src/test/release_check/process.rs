//! One running test program or tool, whose results go into the journal as they appear.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde_json::Value;

use super::cases::Case;
use super::journal::{Journal, Outcome};
use crate::test::needs::Variables;

/// Only the unstable format has a failure's output before the program ends.
const LIBTEST: [&str; 5] =
    ["-Zunstable-options", "--format=json", "--report-time", "--include-ignored", "--exact"];
/// Inherited variables that would change what a result means.
const NOT_INHERITED: [&str; 4] =
    ["QUORATE_E2E_LEVEL", "QUORATE_E2E_POSTGRES_BIN", "QUORATE_E2E_REGRESS_FILES", "UPDATE_EXPECT"];

/// How to start a test.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Launch {
    /// A test program, or a tool with its arguments.
    pub words: Vec<String>,
    pub variables: Variables,
    /// The version of the PostgreSQL that the variables choose, if they do.
    pub version: String,
}

/// The tests of one process.
pub struct Batch<'a> {
    pub name: String,
    pub cases: Vec<&'a Case>,
    pub launch: Launch,
}

/// Dropping it stops the process, and all that it has started.
pub struct Process<'a> {
    pub batch: Batch<'a>,
    /// The tests without a result.
    open: Vec<&'a Case>,
    failures: usize,
    supervisor: Child,
    logs: PathBuf,
    /// A file, because a server that inherits a pipe would keep it open.
    output: File,
    unread: Vec<u8>,
    begun: Instant,
    last_result: Instant,
}

impl<'a> Process<'a> {
    pub fn start(batch: Batch<'a>, supervisor: &[&str], logs: PathBuf) -> Result<Self> {
        fs::create_dir_all(&logs)?;
        let file = logs.join("output.txt");
        let writer = File::create(&file)?;
        // In a session of its own, the supervisor survives Ctrl-C to stop the servers, and the test
        // has its own share of the processors.
        let mut command = Command::new("setsid");
        command.args(supervisor).args(&batch.launch.words);
        if let Some(test) = batch.cases[0].test() {
            // The gateway's tests mostly wait for servers.
            let threads = if test.suite.name == "gateway::it" { "3" } else { "2" };
            command.args(["--test-threads", threads]).args(LIBTEST);
            command.args(batch.cases.iter().filter_map(|case| Some(&case.test()?.name)));
            command.env("RUSTC_BOOTSTRAP", "1").current_dir(&test.suite.dir);
        }
        for name in NOT_INHERITED {
            command.env_remove(name);
        }
        command.envs(batch.launch.variables.iter().cloned()).env("QUORATE_E2E_LOGS", &logs);
        command.stdin(Stdio::piped()).stdout(writer.try_clone()?).stderr(writer);
        let supervisor = command.spawn();
        Ok(Self {
            supervisor: supervisor.with_context(|| format!("cannot start {}", batch.name))?,
            open: batch.cases.clone(),
            batch,
            failures: 0,
            logs,
            output: File::open(file)?,
            unread: Vec::new(),
            begun: Instant::now(),
            last_result: Instant::now(),
        })
    }

    /// Records new results. Returns whether the process is over: it has ended, or has had no result
    /// for `silence_max`.
    pub fn poll(&mut self, silence_max: Duration, journal: &mut Journal) -> Result<bool> {
        let status = self.supervisor.try_wait()?;
        self.output.read_to_end(&mut self.unread)?;
        while let Some(end) = self.unread.iter().position(|byte| *byte == b'\n') {
            let line = Vec::from_iter(self.unread.drain(..=end));
            self.read_line(&String::from_utf8_lossy(&line), journal)?;
        }
        if let Some(status) = status {
            self.end(status, journal)?;
        } else if self.last_result.elapsed() > silence_max {
            self.fail_rest("its program hung", journal)?;
        } else {
            return Ok(false);
        }
        let verdict = if self.failures == 0 { "ok    " } else { "FAILED" };
        println!("{verdict} {:5} s  {}", self.begun.elapsed().as_secs(), self.batch.name);
        Ok(true)
    }

    fn read_line(&mut self, line: &str, journal: &mut Journal) -> Result<()> {
        // A server's output can precede the event in its line.
        let event = line.find(r#"{ "type": "test""#).map(|at| serde_json::from_str(&line[at..]));
        let event: Value = event.and_then(Result::ok).unwrap_or_default();
        let is_its = |case: &&Case| case.test().is_some_and(|test| event["name"] == test.name);
        let Some(index) = self.open.iter().position(is_its) else { return Ok(()) };
        let case = self.open[index];
        let took = Duration::from_secs(event["exec_time"].as_f64().unwrap_or_default() as u64);
        match event["event"].as_str() {
            Some("ok") => journal.add(case, Outcome::Passed, &self.batch.launch.version, took)?,
            Some("failed") => {
                let path = self.logs.join("failures.txt");
                let mut file = File::options().create(true).append(true).open(path)?;
                writeln!(file, "---- {case}\n{}", event["stdout"].as_str().unwrap_or_default())?;
                self.fail(case, "", took, journal)?;
            }
            _ => return Ok(()),
        }
        self.open.remove(index);
        self.last_result = Instant::now();
        Ok(())
    }

    /// A tool's result is its exit code. A test passes only by its own report.
    fn end(&mut self, status: ExitStatus, journal: &mut Journal) -> Result<()> {
        let first = self.batch.cases[0];
        if first.test().is_none() && status.success() {
            journal.add(first, Outcome::Passed, &self.batch.launch.version, self.begun.elapsed())
        } else if self.open.is_empty() && status.success() {
            Ok(())
        } else {
            self.fail_rest(&format!("its program ended with {status}"), journal)
        }
    }

    /// Fails the tests without a result. If all have passed, the program's failure is that of each.
    fn fail_rest(&mut self, reason: &str, journal: &mut Journal) -> Result<()> {
        if self.open.is_empty() && self.failures == 0 {
            self.open.clone_from(&self.batch.cases);
        }
        for case in std::mem::take(&mut self.open) {
            self.fail(case, reason, self.begun.elapsed(), journal)?;
        }
        Ok(())
    }

    fn fail(
        &mut self,
        case: &Case,
        why: &str,
        took: Duration,
        journal: &mut Journal,
    ) -> Result<()> {
        self.failures += 1;
        println!("{case} failed: see {}", self.logs.display());
        journal.add(case, Outcome::Failed, why, took)
    }
}

impl Drop for Process<'_> {
    fn drop(&mut self) {
        // This first closes the supervisor's input, on which that ends all its processes.
        let _ = self.supervisor.wait();
        if self.failures == 0 {
            let _ = fs::remove_dir_all(&self.logs);
        }
    }
}
