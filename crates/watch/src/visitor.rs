//! The task that logs in to one database at a time, and leaves at once.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_agent::node::wall_millis;
use quorate_api::queries::{QueriesReport, Window};
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::limits::{MINUTE_MS, REPORT_WAIT};
use crate::sequence_rounds::{ROUND_EVERY, Rounds};
use crate::session::{Answer, Failure, Session, ask};
use crate::statements::Statements;
use crate::visits::Visit;
use crate::{Shared, file_sizes, sampler, tables};

/// Pause between two counts of the statements while nobody asks.
const COUNT_EVERY: Duration = Duration::from_millis(MINUTE_MS);

pub(crate) enum Question {
    Statements(Window, Answer<QueriesReport>),
    /// Visits the databases that are due. Without this question, nobody reads tables.
    Visits(Answer<()>),
}

pub(crate) async fn run(shared: Arc<Shared>, mut questions: mpsc::Receiver<Question>) {
    let started = Instant::now();
    let mut statements = Statements::default();
    let mut due = Box::pin(quorate_tasks::tick(COUNT_EVERY));
    let mut sequences = Rounds::default();
    let mut sequences_due = Box::pin(sleep(ROUND_EVERY / 3));
    // Visits go on while this has a caller, even one that has given up.
    let mut callers: Vec<Answer<()>> = Vec::new();
    loop {
        tokio::select! {
            biased;
            () = &mut due => {
                Box::pin(statements.count_unasked(&shared)).await;
                due.set(quorate_tasks::tick(COUNT_EVERY));
            }
            () = &mut sequences_due => {
                let pause = Box::pin(sequences.step(&shared)).await;
                sequences_due.set(sleep(pause));
            }
            Some(question) = questions.recv() => match question {
                Question::Statements(_, answer) if answer.is_closed() => {}
                Question::Statements(window, answer) => {
                    let _ = answer.send(Box::pin(statements.report(&shared, window)).await);
                }
                Question::Visits(answer) => {
                    callers.retain(|caller| !caller.is_closed());
                    callers.push(answer);
                }
            },
            () = std::future::ready(()), if !callers.is_empty() => {
                if Box::pin(visit_next(&shared, started)).await != Ok(true) {
                    callers.clear();
                }
            }
        }
    }
}

/// Returns whether a visit was due.
async fn visit_next(shared: &Shared, started: Instant) -> Result<bool, Failure> {
    ask(&shared.sampler, sampler::Question::Databases, REPORT_WAIT).await?;
    let databases = Arc::clone(&shared.memory().databases);
    let began = started.elapsed();
    let Some(oid) = shared.memory().visits.next(&databases, began) else { return Ok(false) };
    let database = &databases[&oid];
    let options = Arc::clone(&shared.server.options);
    let measure = move || file_sizes::read(&options.data_dir, options.install.major(), oid);
    let sizes = tokio::task::spawn_blocking(measure).await.ok().flatten();
    let bytes = sizes.as_ref().map(|it| it.total);
    let mut visit = Visit { began, work: database.work, bytes, tables: None };
    let mut result = Ok(true);
    if let Some(sizes) = sizes.filter(|_| database.is_in_use() && database.is_free) {
        match Session::once(shared, &database.name, &tables::query(&sizes)).await {
            Ok(rows) => {
                let table = |row| tables::table(row, &database.name, &sizes, wall_millis());
                visit.tables = Some(rows.iter().map(table).collect());
            }
            // An election or an upgrade may have ended the session, so the next one can wait.
            Err(failure) => {
                tracing::debug!(database = database.name, ?failure, "cannot list the tables");
                result = Err(failure);
            }
        }
    }
    shared.memory().visits.record(oid, visit, started.elapsed());
    result
}
