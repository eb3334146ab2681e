//! Divides tests into processes, and keeps the machine busy with them until the deadline.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::cases::{Case, Stage};
use super::journal::{Journal, Outcome};
use super::process::{Batch, Launch, Process};
use crate::test::e2e::SHARING;
use crate::test::needs::Unmet;

/// A process hangs if it has no result for this time, plus [`OVERRUN`] times its expected duration.
pub const SILENCE_MIN: Duration = Duration::from_secs(15 * 60);
const OVERRUN: u32 = 5;
/// Test programs other than the end-to-end tests that run at once.
const SUITES: usize = 2;
/// The ranges of ports among which `QUORATE_E2E_PLACE` chooses.
const PLACES: usize = 120;
/// Pause between two looks at the running processes.
const LOOK: Duration = Duration::from_millis(50);

pub struct Schedule {
    pub deadline: Option<Instant>,
    pub clusters: usize,
    pub silence_min: Duration,
    /// The command that runs a process, and ends it when its own input closes.
    pub supervisor: Vec<&'static str>,
    /// Gets a directory for each process with a failure.
    pub logs: PathBuf,
}

impl Schedule {
    /// Runs the tests that fit before the deadline. A test that it interrupts gets no result.
    pub fn run(
        &self,
        cases: &[&Case],
        mut prepare: impl FnMut(&Case) -> Result<Launch, Unmet>,
        journal: &mut Journal,
    ) -> Result<()> {
        for stage in BTreeSet::from_iter(cases.iter().map(|case| case.stage)) {
            // Builds come before the stage, because clusters would fail over beside them.
            let mut batches = Vec::new();
            for case in cases.iter().filter(|case| case.stage == stage && self.fits(case)) {
                let (outcome, reason) = match prepare(case) {
                    Ok(launch) => {
                        add(&mut batches, case, launch);
                        continue;
                    }
                    Err(Unmet::Unavailable(reason)) => (Outcome::Skipped, reason),
                    Err(Unmet::Failed(reason)) => (Outcome::NotRun, reason),
                };
                println!("{}: {case}: {reason}", outcome.word());
                journal.add(case, outcome, &reason, Duration::ZERO)?;
            }
            self.run_stage(stage, batches, journal)?;
        }
        Ok(())
    }

    fn run_stage(
        &self,
        stage: Stage,
        mut batches: Vec<Batch<'_>>,
        journal: &mut Journal,
    ) -> Result<()> {
        let at_once = match stage {
            Stage::Units => SUITES,
            Stage::Clusters | Stage::Upgrades => self.clusters,
            Stage::Alone => 1,
        };
        if stage == Stage::Alone {
            batches.sort_by_key(|batch| batch.cases[0].expected);
        } else {
            // The newest version first, and its longest process, so that none runs alone at the end.
            batches.sort_by_key(|it| Reverse((it.cases[0].server, longest(it), it.cases.len())));
        }
        println!("== {stage:?}: {} processes, {at_once} at once", batches.len());
        let mut waiting = batches.into_iter().zip(1..).filter(|(it, _)| self.fits(it.cases[0]));
        let mut slots: Vec<Option<Process<'_>>> = (0..at_once).map(|_| None).collect();
        loop {
            for (index, slot) in slots.iter_mut().enumerate() {
                if let Some(process) = slot
                    && process
                        .poll(self.silence_min + OVERRUN * longest(&process.batch), journal)?
                {
                    *slot = None;
                }
                if slot.is_none()
                    && let Some((mut batch, number)) = waiting.next()
                {
                    let place = index * (PLACES / at_once);
                    batch.launch.variables.push(("QUORATE_E2E_PLACE", place.to_string()));
                    let name = batch.name.replace("::", "-").replace(' ', "-");
                    let logs = self.logs.join(format!("{name}-{number}"));
                    *slot = Some(Process::start(batch, &self.supervisor, logs)?);
                }
            }
            if slots.iter().all(Option::is_none) || !self.has_time(Duration::ZERO) {
                return Ok(());
            }
            std::thread::sleep(LOOK);
        }
    }

    fn fits(&self, case: &Case) -> bool {
        self.has_time(case.expected)
    }

    fn has_time(&self, needed: Duration) -> bool {
        self.deadline.is_none_or(|deadline| Instant::now() + needed < deadline)
    }
}

/// An end-to-end test gets a process of its own, unless it shares a cluster. Other tests share one if
/// they start in the same way.
fn add<'a>(batches: &mut Vec<Batch<'a>>, case: &'a Case, launch: Launch) {
    let name = match (case.stage, case.test()) {
        (Stage::Units, Some(test)) => test.suite.name.clone(),
        (Stage::Clusters, Some(test)) if test.top_module() == SHARING => {
            format!("{} {SHARING}", test.suite.name)
        }
        _ => case.name.clone(),
    };
    let name = Case { name, ..case.clone() }.to_string();
    match batches.iter_mut().find(|batch| batch.name == name && batch.launch == launch) {
        Some(batch) => batch.cases.push(case),
        None => batches.push(Batch { name, cases: vec![case], launch }),
    }
}

fn longest(batch: &Batch<'_>) -> Duration {
    batch.cases.iter().map(|case| case.expected).max().unwrap_or_default()
}
