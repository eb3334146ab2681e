//! Watches the local PostgreSQL, for `/metrics`, `quorate queries` and the page.
//!
//! ```text
//!          ┌─▶ sampler: one kept connection ────▶ active sessions, metrics, open transactions
//! Watch ───┤
//!          └─▶ visitor: one short connection ───▶ pg_stat_statements; each database's tables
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
mod session;
mod sessions;
mod statements;
mod tables;
mod transactions;
mod visitor;
mod visits;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use databases::KnownDatabase;
use limits::{QUESTIONS_MAX, REPORT_WAIT, SCRAPE_WAIT, VISITS_WAIT};
pub use metrics::{Family, Kind, Series, described};
use quorate_agent::Database;
use quorate_agent::node::wall_millis;
use quorate_api::database::NodeDatabase;
use quorate_api::queries::{QueriesReport, Window};
use quorate_core::NodeId;
use quorate_core::node::Server;
use session::{Failure, ask};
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
