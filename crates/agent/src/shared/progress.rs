//! What this node is doing for a copy or an upgrade, for commands that wait and for findings.

use std::sync::{Mutex, MutexGuard, PoisonError};

use quorate_api::copies::ProgressReport;

/// The progress of one piece of work.
#[derive(Debug, Default)]
pub struct Progress(Mutex<ProgressReport>);

impl Progress {
    /// The progress now.
    pub fn read(&self) -> ProgressReport {
        self.lock().clone()
    }

    /// Begins a step. A problem stays until the work is past the steps that a new attempt repeats.
    pub fn step(&self, text: impl Into<String>) {
        self.lock().step = Some(text.into());
    }

    /// Sets or clears the problem, and logs a new one.
    pub fn problem(&self, problem: Option<String>) {
        let mut progress = self.lock();
        if let Some(new) = problem.as_ref().filter(|_| progress.problem != problem) {
            tracing::warn!(problem = new, "a copy or an upgrade is stuck: trying again");
        }
        progress.problem = problem;
    }

    /// The report, to change its other fields.
    pub fn lock(&self) -> MutexGuard<'_, ProgressReport> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An error of the local server's programs, as one of a copy.
pub fn failed(error: quorate_postgres::Error) -> quorate_sql::Error {
    quorate_sql::Error::Refused(super::causes::causes(&error))
}
