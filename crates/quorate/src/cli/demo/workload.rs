//! The demo's application: writes rows through the gateways, and checks that none is lost.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use super::{Demo, NODES, START_WAIT, print_now};

/// Pause between two writes of the workload.
const WRITE_EVERY: Duration = Duration::from_millis(10);
/// Longest time for one write of the workload.
const WRITE_WAIT: Duration = Duration::from_secs(15);

/// A client that writes a row every few milliseconds. After an error it uses the next gateway.
pub(super) struct Workload {
    shared: std::sync::Arc<Shared>,
    task: tokio::task::JoinHandle<()>,
    password: String,
}

#[derive(Default)]
struct Shared {
    acknowledged: std::sync::Mutex<Vec<i64>>,
    pause: std::sync::Mutex<(Option<Instant>, Duration)>,
    first: tokio::sync::Notify,
}

impl Drop for Workload {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Shared {
    fn acknowledge(&self, id: i64) {
        let mut acknowledged =
            self.acknowledged.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        acknowledged.push(id);
        if acknowledged.len() == 1 {
            self.first.notify_one();
        }
        let mut pause = self.pause.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let gap = pause.0.map_or(Duration::ZERO, |last| last.elapsed());
        *pause = (Some(Instant::now()), pause.1.max(gap));
    }
}

impl Workload {
    pub(super) fn start(demo: &Demo, password: &str) -> Self {
        let shared = std::sync::Arc::new(Shared::default());
        let gateways: Vec<u16> = (0..NODES.len() as u16).map(|i| demo.port + i).collect();
        let task =
            tokio::spawn(write_rows(gateways, password.to_owned(), std::sync::Arc::clone(&shared)));
        Self { shared, task, password: password.to_owned() }
    }

    pub(super) async fn first_row(&self) -> Result<()> {
        tokio::time::timeout(START_WAIT, self.shared.first.notified())
            .await
            .context("the demo could not write a row: see the nodes' log files")
    }

    pub(super) fn reset_longest_pause(&self) {
        self.shared.pause.lock().unwrap_or_else(std::sync::PoisonError::into_inner).1 =
            Duration::ZERO;
    }

    pub(super) fn rows_and_pause(&self) -> (usize, Duration) {
        let rows = self
            .shared
            .acknowledged
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
            .len();
        let pause = self.shared.pause.lock().unwrap_or_else(std::sync::PoisonError::into_inner).1;
        (rows, pause)
    }

    /// Checks that every acknowledged row is in the table.
    pub(super) async fn verify(&self, demo: &Demo) -> Result<()> {
        self.task.abort();
        let ids = self
            .shared
            .acknowledged
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
            .clone();
        let client = connect(demo.port, &self.password, "postgres").await?;
        let rows = client.query("SELECT id FROM demo", &[]).await?;
        let found: std::collections::BTreeSet<i64> = rows.iter().map(|r| r.get(0)).collect();
        let missing = ids.iter().filter(|id| !found.contains(id)).count();
        let (_, pause) = self.rows_and_pause();
        print_now(&format!(
            "\nPostgreSQL acknowledged {} rows, {missing} of them are missing; \
             longest pause {:.2} s",
            ids.len(),
            pause.as_secs_f64()
        ));
        if missing > 0 { bail!("acknowledged rows are missing") } else { Ok(()) }
    }
}

pub(super) async fn connect(
    port: u16,
    password: &str,
    database: &str,
) -> Result<tokio_postgres::Client> {
    let mut config = tokio_postgres::Config::new();
    config.host("127.0.0.1").port(port).user("postgres").password(password).dbname(database);
    config.application_name("quorate demo").connect_timeout(WRITE_WAIT);
    let connecting = config.connect(tokio_postgres::NoTls);
    let (client, connection) = tokio::time::timeout(WRITE_WAIT, connecting).await??;
    tokio::spawn(connection);
    Ok(client)
}

async fn write_rows(gateways: Vec<u16>, password: String, shared: std::sync::Arc<Shared>) {
    let mut id: i64 = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .map_or(0, |d| d.as_micros() as i64);
    for port in gateways.into_iter().cycle() {
        let Ok(client) = connect(port, &password, "postgres").await else {
            tokio::time::sleep(WRITE_EVERY).await;
            continue;
        };
        let made =
            client.batch_execute("CREATE TABLE IF NOT EXISTS demo (id bigint PRIMARY KEY)").await;
        if made.is_err() {
            continue;
        }
        loop {
            id += 1;
            let row: [&(dyn tokio_postgres::types::ToSql + Sync); 1] = [&id];
            let write = client.execute("INSERT INTO demo VALUES ($1)", &row);
            match tokio::time::timeout(WRITE_WAIT, write).await {
                Ok(Ok(_)) => shared.acknowledge(id),
                Ok(Err(_)) | Err(_) => break,
            }
            tokio::time::sleep(WRITE_EVERY).await;
        }
    }
}
