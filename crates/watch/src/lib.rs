//! Watches the local PostgreSQL, for findings, `/metrics`, `quorate queries` and the page.
//!
//! ```text
//!          ┌─▶ sampler: one kept connection ────▶ active sessions, blockers, metrics, open transactions
//! Watch ───┤
//!          └─▶ visitor: one short connection ───▶ pg_stat_statements; each database's tables and sequences
//! ```
//!
//! Only these two tasks talk to PostgreSQL, and neither gives up a login, because its server process
//! would stay. So no number of callers opens a third connection. Nothing else waits for the tasks.
//!
//! The crate reaches into `postgres` with `Admin::watch_login`, and into `agent` for the server's state.

mod databases;
mod file_sizes;
mod limits;
mod metrics;
mod sampler;
mod sequence;
mod sequence_rounds;
mod session;
mod sessions;
mod statements;
mod stuck;
mod tables;
mod transactions;
mod visitor;
mod visits;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use databases::KnownDatabase;
use limits::{QUESTIONS_MAX, REPORT_WAIT, SAMPLE_HOLDS, SCRAPE_WAIT, VISITS_WAIT};
pub use metrics::{Family, Kind, Series, described};
use quorate_agent::Database;
use quorate_agent::node::wall_millis;
use quorate_api::database::NodeDatabase;
use quorate_api::queries::{QueriesReport, Window};
use quorate_core::NodeId;
use quorate_core::finding::Finding;
use quorate_core::node::Server;
use session::{Failure, ask};
pub use stuck::{Owner, Transaction};
use tokio::sync::mpsc;

/// The way to ask the two tasks.
pub struct Watch {
    shared: Arc<Shared>,
    visitor: mpsc::Sender<visitor::Question>,
}

struct Shared {
    me: NodeId,
    server: Arc<Database>,
    sampler: mpsc::Sender<sampler::Question>,
    memory: Mutex<Memory>,
}

/// What the tasks have learnt.
#[derive(Default)]
struct Memory {
    sessions: sessions::History,
    /// When the last sample of the running server succeeded.
    sampled: Option<Instant>,
    stuck: stuck::Stuck,
    /// The findings about sequences.
    sequences: Vec<Finding>,
    /// By OID, as last listed.
    databases: Arc<BTreeMap<u32, KnownDatabase>>,
    visits: visits::Visits,
    /// `shared_preload_libraries`.
    libraries: String,
}

impl Shared {
    fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_up(&self) -> bool {
        matches!(self.server.probes.fact(), Server::Standby | Server::Writer(_))
    }
}

impl Watch {
    /// Starts the tasks.
    pub fn start(me: NodeId, server: Arc<Database>) -> Self {
        let (sampler, for_sampler) = mpsc::channel(QUESTIONS_MAX);
        let (visitor, for_visitor) = mpsc::channel(QUESTIONS_MAX);
        let shared = Arc::new(Shared { me, server, sampler, memory: Mutex::default() });
        quorate_tasks::spawn("watch-sampler", sampler::run(Arc::clone(&shared), for_sampler));
        quorate_tasks::spawn("watch-visitor", visitor::run(Arc::clone(&shared), for_visitor));
        Self { shared, visitor }
    }

    /// Whether a sample is so recent that [`Self::findings`] would show blocked clients.
    pub fn is_sampled(&self) -> bool {
        self.shared.memory().sampled.is_some_and(|at| at.elapsed() < SAMPLE_HOLDS)
    }

    /// The transactions that findings name, or soon will.
    pub fn culprits(&self) -> BTreeSet<Transaction> {
        self.shared.memory().stuck.culprits()
    }

    /// Blocked clients, commits that hang, old transactions, and sequences near their end.
    pub fn findings(&self, owners: &BTreeMap<Transaction, Owner>) -> Vec<Finding> {
        let memory = self.shared.memory();
        [memory.stuck.findings(self.shared.me, owners), memory.sequences.clone()].concat()
    }

    /// All series. One of them reports whether PostgreSQL's own are missing.
    pub async fn metrics(&self) -> Vec<Family> {
        let asked = ask(&self.shared.sampler, sampler::Question::Metrics, SCRAPE_WAIT);
        let (server, ()) = tokio::join!(asked, self.visit());
        let mut all = metrics::of_scrape(self.shared.is_up(), server.is_ok());
        if let Ok(server) = server {
            all.extend(server);
            let memory = self.shared.memory();
            all.extend(metrics::of_visits(&memory.visits, &memory.databases));
        }
        all
    }

    /// The last hour's sessions, and the notable tables. Both outlast PostgreSQL.
    pub async fn load(&self) -> NodeDatabase {
        self.visit().await;
        let memory = self.shared.memory();
        NodeDatabase {
            intervals: memory.sessions.intervals(),
            applications: memory.sessions.applications(&memory.databases),
            tables: memory.visits.notable_tables().into_iter().cloned().collect(),
            unread_databases: memory.visits.unread(&memory.databases),
        }
    }

    /// The costliest statements in each order, and the oldest transactions.
    pub async fn queries(&self, window: Window) -> QueriesReport {
        let me = self.shared.me;
        let question = |answer| visitor::Question::Statements(window, answer);
        let (statements, transactions) = tokio::join!(
            ask(&self.visitor, question, REPORT_WAIT),
            ask(&self.shared.sampler, sampler::Question::Transactions, REPORT_WAIT),
        );
        let mut report = statements.unwrap_or_else(|failure| failure.report(me));
        match transactions {
            Ok(all) => report.transactions = all,
            Err(failure) => report.problems.extend(failure.report(me).problems),
        }
        for transaction in &mut report.transactions {
            transaction.text.take_if(|_| !window.has_texts);
        }
        let since = report.since.get(&me).copied().unwrap_or_else(wall_millis);
        let memory = self.shared.memory();
        memory.sessions.name_applications(&mut report.statements, &memory.databases, since);
        report
    }

    /// Lets the visitor renew what is due. A later caller gets whatever takes longer.
    async fn visit(&self) {
        let _: Result<(), Failure> =
            ask(&self.visitor, visitor::Question::Visits, VISITS_WAIT).await;
    }
}
