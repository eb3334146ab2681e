//! Applications that write through real drivers. The attack's own client reads every answer, but a
//! driver ignores some and sends statements of its own. So here the driver's report is judged.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};

use super::client::{Client, Scene, number};
use crate::limits;
use crate::random::Random;
use crate::slowness::Slowness;

mod application;
mod driver;
mod judge;
mod program;
mod protocol;

pub use application::FULL_MIX;
use application::{Application, History, Progress};
pub use driver::Driver;
pub use judge::{Judgement, Violation};
use program::Program;
pub use protocol::Action;

/// The result of one application.
#[derive(Debug)]
pub struct DriverReport {
    /// Its driver.
    pub driver: Driver,
    /// Its table.
    pub table: String,
    /// Its counts and wrong writes.
    pub judgement: Judgement,
    /// Its requests, with their times and answers.
    pub transcript: String,
    /// All that is wrong, in sentences. Empty if the application has passed.
    pub problems: Vec<String>,
}

/// Running applications. Dropping them stops them.
pub struct Applications {
    running: Vec<Running>,
    reader: Client,
    pass_limit: Duration,
}

struct Running {
    driver: Driver,
    table: String,
    progress: Arc<Progress>,
    thread: JoinHandle<History>,
}

impl Applications {
    /// Starts an application with its own tables for each entry of `drivers`. Their timeouts allow
    /// for `slowness`.
    pub fn start(
        drivers: &[Driver],
        mix: &'static [Action],
        scene: &Scene,
        slowness: &Slowness,
        round: usize,
        seed: u64,
    ) -> Result<Self> {
        let mut random = Random::new(seed);
        let strong = vec!["SET quorate.consistency = 'strong'".to_owned()];
        let reader = Client::new(scene, 0, strong, Random::new(seed));
        let pass_limit = limits::RECOVER + slowness.added_to_driver_passes();
        let added = slowness.added_to_answer();
        let mut this = Self { running: Vec::new(), reader, pass_limit };
        for (index, &driver) in drivers.iter().enumerate() {
            let table = format!("{driver}_{round}_{index}").replace('-', "_");
            let program = driver.command().and_then(|it| Program::start(it, &table, &scene.login));
            let program = program.with_context(|| {
                format!(
                    "cannot start the driver {driver}; if it is missing, \
                     `cargo xtask attack --with-drivers` installs it"
                )
            })?;
            create_tables(&mut this.reader, &table)?;
            let progress = Arc::default();
            let (seed, shared) = (random.number(), Arc::clone(&progress));
            let application = Application::new(program, scene.clone(), added, seed, shared);
            let thread = std::thread::spawn(move || application.run(mix));
            this.running.push(Running { driver, table, progress, thread });
        }
        Ok(this)
    }

    /// Waits until each application completes another pass through its mix without an error.
    /// Otherwise a driver that always fails would pass.
    pub fn wait_for_writes(&self) -> Result<()> {
        let passes = |it: &Running| it.progress.clean_passes.load(Ordering::Relaxed);
        let before: Vec<_> = self.running.iter().map(passes).collect();
        let deadline = Instant::now() + self.pass_limit;
        for (running, before) in self.running.iter().zip(before) {
            // `finish` reports why a program has ended.
            while passes(running) == before && !running.thread.is_finished() {
                ensure!(
                    Instant::now() < deadline,
                    "the writes of {} kept failing or waiting for {:?}",
                    running.driver,
                    self.pass_limit
                );
                std::thread::sleep(limits::POLL);
            }
        }
        Ok(())
    }

    /// Stops the applications, and compares their reports with the rows on the writer.
    pub fn finish(mut self) -> Result<Vec<DriverReport>> {
        self.stop();
        let mut reports = Vec::new();
        for Running { driver, table, thread, .. } in std::mem::take(&mut self.running) {
            let history = thread.join().map_err(|_| anyhow!("the thread of {driver} panicked"))?;
            let rows = self.reader.insist(&format!(
                "SELECT request, part FROM {table} UNION ALL SELECT request, part FROM {table}_keyed"
            ))?;
            let rows: Vec<_> = rows.iter().map(|row| (number(&row[0]), number(&row[1]))).collect();
            let judgement = judge::judge(&history.attempts, &rows);
            let problems = problems(&table, &history, &judgement);
            let transcript = history.transcript;
            reports.push(DriverReport { driver, table, judgement, transcript, problems });
        }
        Ok(reports)
    }

    fn stop(&self) {
        for running in &self.running {
            running.progress.stop.store(true, Ordering::Relaxed);
        }
    }
}

impl Drop for Applications {
    fn drop(&mut self) {
        self.stop();
    }
}

fn create_tables(client: &mut Client, table: &str) -> Result<()> {
    let statements = [
        // This table has no key, so that duplicates show.
        format!("CREATE TABLE IF NOT EXISTS {table} (request int, part int)"),
        format!("CREATE TABLE IF NOT EXISTS {table}_keyed (request int PRIMARY KEY, part int)"),
        // The role that compares copies has no rights of its own.
        format!("GRANT SELECT ON {table}, {table}_keyed TO PUBLIC"),
    ];
    statements.iter().try_for_each(|sql| client.insist(sql).map(drop))
}

fn problems(table: &str, history: &History, judgement: &Judgement) -> Vec<String> {
    let mut problems = Vec::new();
    if let Some(failure) = &history.failure {
        problems.push(format!("{table}: {failure:#}"));
    }
    if judgement.tally.ok == 0 {
        problems.push(format!("{table}: the driver committed nothing"));
    }
    for (id, violation) in judgement.violations.iter().take(limits::NAMED_MAX) {
        let attempt = history.attempts.iter().find(|attempt| attempt.id == *id);
        let action = attempt.map_or("row", |attempt| attempt.action.name());
        problems.push(format!("{table}: `{action} {id}`: {}", violation.name()));
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dead_or_idle_driver_fails_without_a_wrong_row() {
        let history = History { failure: Some(anyhow!("the program ended")), ..History::default() };
        assert_eq!(
            problems("pdo", &history, &Judgement::default()),
            ["pdo: the program ended", "pdo: the driver committed nothing"]
        );
    }
}
