//! The task with the kept connection. It reads what belongs to the whole server.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_agent::node::wall_millis;
use quorate_agent::shared::background::Task;
use quorate_api::queries::OpenTransaction;
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::limits::{SAMPLE_EVERY, reuse};
use crate::session::{Answer, Failure, Session};
use crate::sessions::{Active, SAMPLE};
use crate::stuck::{PROCESSES, Process};
use crate::{Family, Shared, databases, metrics, sessions, transactions};

/// Pause after PostgreSQL has rejected a login, because it logs each one.
const LOGIN_PAUSE: Duration = Duration::from_secs(4);
/// Pause until the next attempt while the server has no sample, so that a new one is confirmed soon.
const FIRST_SAMPLE_RETRY: Duration = Duration::from_millis(500);
/// Shortest pause between two lists of the processes, which cost more than a sample.
const LIST_EVERY: Duration = Duration::from_secs(3);
/// The same while no session waits.
const CALM_LIST_EVERY: Duration = Duration::from_secs(9);

pub(crate) enum Question {
    Metrics(Answer<Vec<Family>>),
    Transactions(Answer<Vec<OpenTransaction>>),
    /// Renews the list in the memory.
    Databases(Answer<()>),
}

pub(crate) async fn run(shared: Arc<Shared>, mut questions: mpsc::Receiver<Question>) {
    let mut connection = Connection::default();
    let mut answers = Answers::default();
    let mut samples = Samples { started: Instant::now(), listed: None };
    // No tick, because each sample would then meet the same periodic work.
    let mut due = Box::pin(sleep(FIRST_SAMPLE_RETRY));
    loop {
        let question = tokio::select! {
            biased;
            () = &mut due => None,
            Some(question) = questions.recv() => Some(question),
        };
        if let Some(question) = question {
            answers.answer(&shared, connection.session(&shared).await, question).await;
            continue;
        }
        let background = &shared.server.background;
        background.begin(Task::Sessions);
        let sampled = async { samples.take(&shared, connection.session(&shared).await?).await };
        match sampled.await {
            Ok(()) => background.rest(&Task::Sessions),
            Err(failure) if shared.is_up() => {
                shared.memory().sessions.record(wall_millis(), None);
                background.fail(Task::Sessions, failure);
            }
            // The server's own state is the finding, and its sessions are gone.
            Err(_) => {
                let mut memory = shared.memory();
                memory.sessions.record(wall_millis(), None);
                (memory.stuck, memory.sampled) = Default::default();
                background.rest(&Task::Sessions);
            }
        }
        let is_sampled = shared.memory().sampled.is_some();
        due.set(sleep(if is_sampled { SAMPLE_EVERY } else { FIRST_SAMPLE_RETRY }));
    }
}

/// When the task began, and when it last listed the processes.
struct Samples {
    started: Instant,
    listed: Option<Instant>,
}

impl Samples {
    async fn take(&mut self, shared: &Shared, session: &Session) -> Result<(), Failure> {
        let rows = session.rows("EXECUTE sample").await?;
        let active: Vec<Active> = rows.iter().map(sessions::active).collect();
        let is_calm = !active.iter().any(Active::is_held_up) && shared.memory().stuck.is_empty();
        shared.memory().sessions.record(wall_millis(), Some(active));
        let pause = if is_calm { CALM_LIST_EVERY } else { LIST_EVERY };
        if self.listed.is_none_or(|at| at.elapsed() >= pause) {
            let rows = session.rows("EXECUTE processes").await?;
            let processes: Vec<Process> = rows.iter().map(Process::of).collect();
            shared.memory().stuck.see(self.started.elapsed(), &processes);
            self.listed = Some(Instant::now());
        }
        shared.memory().sampled = Some(Instant::now());
        Ok(())
    }
}

#[derive(Default)]
struct Connection {
    session: Option<Session>,
    /// The count of renewals of Quorate's sessions, when it was last read.
    renewals: u64,
    rejected: Option<(Instant, Failure)>,
}

impl Connection {
    async fn session(&mut self, shared: &Shared) -> Result<&Session, Failure> {
        let renewals = shared.server.admin.renewals();
        let is_outdated = std::mem::replace(&mut self.renewals, renewals) != renewals;
        if let Some(outdated) = self.session.take_if(|_| is_outdated) {
            outdated.close().await;
        }
        if let Some(session) = self.session.take().filter(|it| !it.is_closed()) {
            return Ok(self.session.insert(session));
        }
        if let Some((_, failure)) = self.rejected.as_ref().filter(|it| it.0.elapsed() < LOGIN_PAUSE)
        {
            return Err(failure.clone());
        }
        let opened = open(shared).await;
        let failure = opened.as_ref().err().filter(|_| shared.is_up());
        self.rejected = failure.map(|failure| (Instant::now(), failure.clone()));
        Ok(self.session.insert(opened?))
    }
}

async fn open(shared: &Shared) -> Result<Session, Failure> {
    let session = Session::open(shared, None).await?;
    let sql = format!(
        "PREPARE sample AS {SAMPLE}; PREPARE processes AS {PROCESSES}; SHOW shared_preload_libraries"
    );
    let rows = session.rows(&sql).await?;
    shared.memory().libraries = rows.first().map(|row| row.get(0)).unwrap_or_default();
    Ok(session)
}

/// An answer, and the end of its reuse.
type Kept<T> = Option<(Instant, Result<T, Failure>)>;

#[derive(Default)]
struct Answers {
    metrics: Kept<Vec<Family>>,
    transactions: Kept<Vec<OpenTransaction>>,
    databases: Kept<()>,
}

impl Answers {
    async fn answer(&mut self, shared: &Shared, session: Result<&Session, Failure>, to: Question) {
        match to {
            Question::Metrics(answer) => {
                let major = shared.server.options.install.major();
                send(answer, &mut self.metrics, async { metrics::read(session?, major).await })
                    .await;
            }
            Question::Transactions(answer) => {
                let read = async { transactions::oldest(session?, shared.me).await };
                send(answer, &mut self.transactions, read).await;
            }
            Question::Databases(answer) => {
                let read = async {
                    let all = databases::list(session?).await?;
                    shared.memory().databases = Arc::new(all);
                    Ok(())
                };
                send(answer, &mut self.databases, read).await;
            }
        }
    }
}

async fn send<T: Clone>(
    answer: Answer<T>,
    kept: &mut Kept<T>,
    read: impl Future<Output = Result<T, Failure>>,
) {
    let began = Instant::now();
    if !answer.is_closed() && kept.as_ref().is_none_or(|(until, _)| *until <= began) {
        let result = read.await;
        if let Err(failure) = &result {
            tracing::debug!(?failure, "cannot read PostgreSQL's statistics");
        }
        *kept = Some((Instant::now() + reuse(began.elapsed()), result));
    }
    if let Some((_, result)) = kept {
        let _ = answer.send(result.clone());
    }
}
