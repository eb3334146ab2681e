//! The clients of a case. Unlike pgbench, they outlast every error and count it by its SQLSTATE.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Result;
use quorate_e2e::random::Random;
use quorate_e2e::workload::TABLE;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tokio_postgres::{Client, Config, Error, NoTls, SimpleQueryMessage};

use super::case::Load;
use super::record::{Record, Write};
use super::rig::Rig;

pub(super) const DROP_INDEX: &str = "DROP INDEX IF EXISTS large";
const CREATE_INDEX: &str = "CREATE INDEX large ON pgbench_accounts (aid) INCLUDE (filler)";

/// The light writer's pause between two rows, and every client's after an error.
const PAUSE: Duration = Duration::from_millis(20);
const BATCH_ROWS: u64 = 5000;
const ACCOUNTS_PER_BRANCH: u64 = 100_000;
/// The rows to read for each MB of memory. With their index, they fill 70 % of the sized buffers.
const HOT_ROWS_PER_MB: u64 = 1200;

/// A load and the light writer. Dropping this ends them.
pub(super) struct Clients {
    runtime: Runtime,
    shared: Arc<Shared>,
}

struct Shared {
    config: Config,
    load: Load,
    branches: u64,
    hot_rows: u64,
    record: Mutex<Record>,
}

impl Clients {
    pub(super) fn start(rig: &Rig<'_>, config: Config, load: Load) -> Result<Self> {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let (branches, hot_rows) = (rig.branches(), rig.options.memory_mb * HOT_ROWS_PER_MB);
        let record = Mutex::new(Record::new(Instant::now()));
        let shared = Arc::new(Shared { config, load, branches, hot_rows, record });
        runtime.spawn(write_lightly(Arc::clone(&shared)));
        for _ in 0..count(load) {
            runtime.spawn(work(Arc::clone(&shared), Random::new(next_number() as u64)));
        }
        Ok(Self { runtime, shared })
    }

    pub(super) fn begin_index(&self) -> JoinHandle<()> {
        let shared = Arc::clone(&self.shared);
        self.runtime.spawn(async move {
            shared.run(&mut None, &[DROP_INDEX, CREATE_INDEX].map(str::to_owned)).await;
        })
    }

    pub(super) fn record(&self) -> MutexGuard<'_, Record> {
        self.shared.record()
    }
}

fn count(load: Load) -> usize {
    match load {
        Load::Idle | Load::Index => 0,
        Load::Batch => 4,
        Load::Tpcb | Load::Reads => 16,
    }
}

/// For IDs and seeds, which no later case may repeat.
fn next_number() -> i64 {
    static NEXT: AtomicI64 = AtomicI64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

async fn write_lightly(shared: Arc<Shared>) {
    let mut session = None;
    loop {
        let (id, begun) = (next_number(), Instant::now());
        let sql =
            format!("INSERT INTO {TABLE} VALUES ({id}, 0) RETURNING pg_postmaster_start_time()");
        if let Some(server) = shared.run(&mut session, &[sql]).await {
            let (ended, mut record) = (Instant::now(), shared.record());
            record.writes.push(Write { id, begun, ended, server });
            if count(shared.load) == 0 {
                record.count_transaction(ended);
            }
        }
        sleep(PAUSE).await;
    }
}

async fn work(shared: Arc<Shared>, mut random: Random) {
    let mut session = None;
    loop {
        match shared.run(&mut session, &shared.transaction(&mut random)).await {
            Some(_) => shared.record().count_transaction(Instant::now()),
            None => sleep(PAUSE).await,
        }
    }
}

impl Shared {
    fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn transaction(&self, random: &mut Random) -> Vec<String> {
        let accounts = self.branches * ACCOUNTS_PER_BRANCH;
        let [aid, hot, tid, bid] =
            [accounts, self.hot_rows.min(accounts), self.branches * 10, self.branches]
                .map(|most| random.between(1, most));
        let read = |aid| format!("SELECT abalance FROM pgbench_accounts WHERE aid = {aid}");
        let update = "UPDATE pgbench_accounts SET abalance = abalance + 1 WHERE aid";
        match self.load {
            Load::Idle | Load::Index => Vec::new(),
            Load::Reads => vec![read(hot)],
            Load::Batch => vec![
                "BEGIN".to_owned(),
                format!("{update} BETWEEN {aid} AND {}", aid + BATCH_ROWS - 1),
                "COMMIT".to_owned(),
            ],
            Load::Tpcb => vec![
                "BEGIN".to_owned(),
                format!("{update} = {aid}"),
                read(aid),
                format!("UPDATE pgbench_tellers SET tbalance = tbalance + 1 WHERE tid = {tid}"),
                format!("UPDATE pgbench_branches SET bbalance = bbalance + 1 WHERE bid = {bid}"),
                format!("INSERT INTO pgbench_history VALUES ({tid}, {bid}, {aid}, 1, now())"),
                "COMMIT".to_owned(),
            ],
        }
    }

    /// Returns the last value of the statements, or counts their error and ends the session.
    async fn run(&self, session: &mut Option<Client>, statements: &[String]) -> Option<String> {
        let answer = self.try_run(session, statements).await;
        if let Err(error) = &answer {
            let code = error.code().map_or("connection", |code| code.code());
            *self.record().errors.entry(code.to_owned()).or_default() += 1;
        }
        answer.ok()
    }

    async fn try_run(&self, session: &mut Option<Client>, all: &[String]) -> Result<String, Error> {
        let client = match session.take() {
            Some(client) => client,
            None => {
                let (client, connection) = self.config.connect(NoTls).await?;
                tokio::spawn(connection);
                client
            }
        };
        let mut value = String::new();
        for sql in all {
            for message in client.simple_query(sql).await? {
                if let SimpleQueryMessage::Row(row) = message {
                    row.get(0).unwrap_or_default().clone_into(&mut value);
                }
            }
        }
        *session = Some(client);
        Ok(value)
    }
}
