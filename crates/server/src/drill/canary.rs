//! The canary: a drill's clients, which write and read through every gateway and record each
//! answer.
//!
//! They connect like any application, with a role that can access only one table. At the end the
//! drill compares the recorded answers with the table.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use quorate_core::drill::Measures;
use quorate_postgres::DRILL;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_postgres::{Client, Config, SimpleQueryMessage};

use super::encryption::Encryption;
use super::{COLUMN, COLUMNS_MAX, Column};

/// Clients at each gateway.
const CLIENTS: usize = 2;
/// Pause between two statements of a client.
const PACE: Duration = Duration::from_millis(20);
/// Longest wait for a connection to a gateway.
const CONNECT_WAIT: Duration = Duration::from_secs(2);
/// Longest wait for a login: while there is no writer, logins wait at the gateway.
const LOGIN_WAIT: Duration = Duration::from_secs(30);
/// Longest wait for an answer.
const ANSWER_WAIT: Duration = Duration::from_secs(60);
/// Pause after a failed login.
const LOGIN_PAUSE: Duration = Duration::from_millis(200);
/// One of this many writes is a transaction with two statements.
const BLOCK_EVERY: i64 = 5;
/// Bytes of each row besides its keys: the size of a small application row.
const PADDING: usize = 200;
/// Most recorded statements. A longer drill does not count later ones.
const STATEMENTS_MAX: usize = 2_000_000;
/// Most recorded error messages.
const REASONS_MAX: usize = 20;
/// Number of newest entries that are searched for an acknowledged write.
const RECENT: usize = 1000;

/// How the clients log in.
#[derive(Clone)]
pub(super) struct Credentials {
    /// Role of all clients.
    pub role: String,
    /// Password of the role.
    pub password: String,
    /// Addresses of gateways, `host:port`.
    pub gateways: Vec<String>,
}

/// The answer that a client got for a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Answer {
    /// The write was acknowledged.
    Done,
    /// The write failed, and so must have no effect.
    Refused,
    /// The write may have taken effect.
    Unknown,
}

/// One attempt of a client.
#[derive(Debug, Clone, Copy)]
enum Attempt {
    /// A write of the client's rows `first` to `last`.
    Write {
        client: usize,
        first: i64,
        last: i64,
        answer: Answer,
    },
    Read {
        stale: bool,
        replica: bool,
    },
    ReadFailed,
    LoginFailed,
}

#[derive(Debug, Clone, Copy)]
struct Entry {
    began: Duration,
    ended: Duration,
    attempt: Attempt,
}

/// The running clients.
pub(super) struct Canary {
    log: Arc<Records>,
    stop: watch::Sender<bool>,
    tasks: JoinSet<()>,
}

#[derive(Default)]
struct Records {
    entries: Mutex<Vec<Entry>>,
    /// Each error message once, for the report.
    reasons: Mutex<BTreeSet<String>>,
}

impl Records {
    fn entries(&self) -> MutexGuard<'_, Vec<Entry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn note(&self, entry: Entry) {
        let mut entries = self.entries();
        if entries.len() < STATEMENTS_MAX {
            entries.push(entry);
        }
    }

    fn reason(&self, why: &str) {
        let mut reasons = self.reasons.lock().unwrap_or_else(PoisonError::into_inner);
        if reasons.len() < REASONS_MAX {
            reasons.insert(why.replace('\n', " "));
        }
    }
}

impl Canary {
    /// Starts the clients. Recorded times count from `begun`.
    pub(super) fn start(credentials: &Credentials, begun: Instant) -> Self {
        let log = Arc::new(Records::default());
        let (stop, stopped) = watch::channel(false);
        let mut tasks = JoinSet::new();
        for number in 0..credentials.gateways.len() * CLIENTS {
            let visitor = CanaryClient {
                number,
                at: number / CLIENTS,
                credentials: credentials.clone(),
                begun,
                log: Arc::clone(&log),
                stopped: stopped.clone(),
                next: 1,
            };
            tasks.spawn(visitor.run());
        }
        Self { log, stop, tasks }
    }

    /// Whether a write that began at or after this time was acknowledged.
    pub(super) fn wrote_since(&self, ms: u64) -> bool {
        let since = Duration::from_millis(ms);
        let entries = self.log.entries();
        entries.iter().rev().take(RECENT).any(|e| e.began >= since && e.is_acknowledged())
    }

    /// Number of clients with an acknowledged write.
    pub(super) fn clients_writing(&self) -> usize {
        let entries = self.log.entries();
        let written = entries.iter().filter_map(|e| match e.attempt {
            Attempt::Write { client, answer: Answer::Done, .. } => Some(client),
            _ => None,
        });
        written.collect::<BTreeSet<usize>>().len()
    }

    /// Number of clients.
    pub(super) fn clients(&self) -> usize {
        self.tasks.len()
    }

    /// Deletes errors from the time before the drill's steps. Acknowledged writes stay recorded.
    pub(super) fn forget_errors(&self) {
        self.log.entries().retain(|e| !e.is_error());
        self.log.reasons.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }

    /// Error messages so far.
    pub(super) fn reasons(&self) -> Vec<String> {
        let reasons = self.log.reasons.lock().unwrap_or_else(PoisonError::into_inner);
        reasons.iter().cloned().collect()
    }

    /// Stops the clients and returns their recorded answers.
    pub(super) async fn stop(mut self) -> History {
        self.stop.send_replace(true);
        let ended = async { while self.tasks.join_next().await.is_some() {} };
        // Clients that still wait for an answer have nothing to record.
        let _ = tokio::time::timeout(CONNECT_WAIT, ended).await;
        self.tasks.abort_all();
        History { entries: std::mem::take(&mut *self.log.entries()), reasons: self.reasons() }
    }
}

impl Entry {
    fn is_acknowledged(&self) -> bool {
        matches!(self.attempt, Attempt::Write { answer: Answer::Done, .. })
    }

    fn is_error(&self) -> bool {
        match self.attempt {
            Attempt::Write { answer, .. } => answer != Answer::Done,
            Attempt::ReadFailed | Attempt::LoginFailed => true,
            Attempt::Read { .. } => false,
        }
    }
}

/// The recorded answers of all clients.
pub(super) struct History {
    entries: Vec<Entry>,
    /// Error messages of refused and unknown statements.
    pub reasons: Vec<String>,
}

impl History {
    /// Compares the answers with the rows in the table, `(client, n)`. `first_write_ms` is the time
    /// from the failure at `hurt_ms` to the first write acknowledged after the next writer opened
    /// at `opened_ms`.
    pub(super) fn measures(
        &self,
        rows: &BTreeSet<(i64, i64)>,
        hurt_ms: Option<u64>,
        opened_ms: Option<u64>,
    ) -> Measures {
        let mut m = Measures::default();
        let hurt = hurt_ms.map(Duration::from_millis);
        let mut acknowledged: Vec<Duration> = Vec::new();
        for entry in &self.entries {
            match entry.attempt {
                Attempt::Write { client, first, last, answer } => {
                    let there = |n: &i64| rows.contains(&(client as i64, *n));
                    let present = (first..=last).filter(there).count() as u64;
                    let count = (last - first + 1) as u64;
                    match answer {
                        Answer::Done => {
                            m.acknowledged += count;
                            m.lost += count - present;
                            acknowledged.push(entry.ended);
                        }
                        Answer::Refused => {
                            m.refused += 1;
                            m.denied += u64::from(present > 0);
                        }
                        Answer::Unknown => m.unknown += 1,
                    }
                }
                Attempt::Read { stale, replica } => {
                    m.reads += 1;
                    m.stale += u64::from(stale);
                    m.replica_reads += u64::from(replica);
                }
                Attempt::ReadFailed => m.refused += 1,
                Attempt::LoginFailed => m.logins_failed += 1,
            }
        }
        acknowledged.sort_unstable();
        let gaps = acknowledged.windows(2).map(|w| w[1].saturating_sub(w[0]));
        m.write_gap_ms = gaps.max().unwrap_or_default().as_millis() as u64;
        // The write may have begun earlier, and waited for the new writer.
        let opened = opened_ms.map(Duration::from_millis);
        let later = |e: &&Entry| opened.is_some_and(|at| e.ended >= at) && e.is_acknowledged();
        let first = self.entries.iter().filter(later).map(|e| e.ended).min();
        m.first_write_ms =
            first.zip(hurt).map(|(at, hurt)| at.saturating_sub(hurt).as_millis() as u64);
        m
    }

    /// The requests that were under way in the middle of the longest pause of writes and succeeded, and
    /// all requests that failed.
    pub(super) fn carried_and_failed(&self) -> (usize, usize) {
        let acknowledged = self.entries.iter().filter(|e| e.is_acknowledged());
        let mut times: Vec<Duration> = acknowledged.map(|e| e.ended).collect();
        times.sort_unstable();
        let pause = times.windows(2).max_by_key(|w| w[1].saturating_sub(w[0]));
        let middle = pause.map(|w| (w[0] + w[1]) / 2);
        let spans = |e: &Entry| middle.is_some_and(|at| (e.began..e.ended).contains(&at));
        let requests =
            || self.entries.iter().filter(|e| !matches!(e.attempt, Attempt::LoginFailed));
        let carried = requests().filter(|e| spans(e) && !e.is_error()).count();
        (carried, requests().filter(|e| e.is_error()).count())
    }

    /// Acknowledged writes and errors in each [`COLUMN`] of time.
    pub(super) fn rate(&self) -> Vec<Column> {
        let column = |at: Duration| (at.as_millis() / COLUMN.as_millis()) as usize;
        let last = self.entries.iter().map(|e| column(e.ended)).max().map_or(0, |c| c + 1);
        let mut columns = vec![Column::default(); last.min(COLUMNS_MAX)];
        for entry in &self.entries {
            let Some(column) = columns.get_mut(column(entry.ended)) else { continue };
            column.written += u32::from(entry.is_acknowledged());
            column.errors += u32::from(entry.is_error());
        }
        columns
    }
}

/// All rows of the table, as the writer shows them.
///
/// # Errors
/// When no gateway answers.
pub(crate) async fn rows(credentials: &Credentials) -> Result<BTreeSet<(i64, i64)>> {
    let mut last = None;
    for gateway in &credentials.gateways {
        match rows_at(credentials, gateway).await {
            Ok(rows) => return Ok(rows),
            Err(error) => last = Some(error),
        }
    }
    Err(last.unwrap_or_else(|| anyhow::anyhow!("there is no gateway")))
}

async fn rows_at(credentials: &Credentials, gateway: &str) -> Result<BTreeSet<(i64, i64)>> {
    let client = connect(credentials, gateway).await?;
    let sql = format!("/* quorate: strong */ SELECT client, n FROM {DRILL}.canary");
    let answer = tokio::time::timeout(ANSWER_WAIT, client.simple_query(&sql)).await??;
    let number = |row: &tokio_postgres::SimpleQueryRow, i| row.get(i).and_then(|v| v.parse().ok());
    let pair = |message: &SimpleQueryMessage| match message {
        SimpleQueryMessage::Row(row) => number(row, 0).zip(number(row, 1)),
        _ => None,
    };
    Ok(answer.iter().filter_map(pair).collect())
}

async fn connect(credentials: &Credentials, gateway: &str) -> Result<Client> {
    let stream = tokio::time::timeout(CONNECT_WAIT, TcpStream::connect(gateway))
        .await
        .with_context(|| format!("{gateway} does not answer"))?
        .with_context(|| format!("cannot connect to {gateway}"))?;
    stream.set_nodelay(true)?;
    let mut config = Config::new();
    config.user(&credentials.role).password(&credentials.password).dbname("postgres");
    config.application_name(DRILL);
    let login = async {
        let (client, connection) = config.connect_raw(stream, Encryption).await?;
        // The task ends when the client is dropped or the server is gone.
        tokio::spawn(connection);
        anyhow::Ok(client)
    };
    tokio::time::timeout(LOGIN_WAIT, login)
        .await
        .with_context(|| format!("{gateway} did not finish a login"))?
}

/// One client.
struct CanaryClient {
    number: usize,
    at: usize,
    credentials: Credentials,
    begun: Instant,
    log: Arc<Records>,
    stopped: watch::Receiver<bool>,
    next: i64,
}

impl CanaryClient {
    async fn run(mut self) {
        let mut stopped = self.stopped.clone();
        tokio::select! {
            () = self.work() => {}
            _ = stopped.wait_for(|s| *s) => {}
        }
    }

    async fn work(&mut self) {
        let mut session: Option<Client> = None;
        loop {
            let began = self.begun.elapsed();
            let Some(client) = session.take().filter(|c| !c.is_closed()) else {
                let gateways = &self.credentials.gateways;
                match connect(&self.credentials, &gateways[self.at % gateways.len()]).await {
                    Ok(client) => session = Some(client),
                    Err(error) => {
                        self.log.reason(&format!("{error:#}"));
                        self.note(began, Attempt::LoginFailed);
                        self.at += 1;
                        tokio::time::sleep(LOGIN_PAUSE).await;
                    }
                }
                continue;
            };
            if self.write_and_read(&client).await {
                session = Some(client);
            } else {
                self.at += 1;
            }
            tokio::time::sleep(PACE).await;
        }
    }

    fn note(&self, began: Duration, attempt: Attempt) {
        self.log.note(Entry { began, ended: self.begun.elapsed(), attempt });
    }

    /// Writes, then reads. Every other read must show the write; the rest accept any replica.
    /// Returns false if the session is unusable.
    async fn write_and_read(&mut self, client: &Client) -> bool {
        let block = self.next % BLOCK_EVERY == 0;
        let (first, last) = (self.next, self.next + i64::from(block));
        self.next = last + 1;
        let began = self.begun.elapsed();
        let number = self.number;
        let (answer, usable) = self.write(client, first, last, block).await;
        self.note(began, Attempt::Write { client: number, first, last, answer });
        if answer != Answer::Done || !usable {
            return usable;
        }
        let own = self.next % 2 == 0;
        let level = if own { "" } else { "/* quorate: eventual */ " };
        let began = self.begun.elapsed();
        let sql = format!(
            "{level}SELECT max(n), (SELECT standby FROM {DRILL}.place) FROM {DRILL}.canary \
             WHERE client = {number}"
        );
        match self.ask(client, &sql).await {
            Ok(rows) => {
                let row = rows.iter().find_map(|m| match m {
                    SimpleQueryMessage::Row(row) => Some(row),
                    _ => None,
                });
                let seen: Option<i64> = row.and_then(|r| r.get(0)?.parse().ok());
                let replica = row.is_some_and(|r| r.get(1) == Some("t"));
                self.note(began, Attempt::Read { stale: own && seen < Some(last), replica });
                true
            }
            Err(_) => {
                self.note(began, Attempt::ReadFailed);
                !client.is_closed()
            }
        }
    }

    async fn write(&self, client: &Client, first: i64, last: i64, block: bool) -> (Answer, bool) {
        let insert = |n: i64| {
            let padding = "x".repeat(PADDING);
            format!("INSERT INTO {DRILL}.canary VALUES ({}, {n}, '{padding}')", self.number)
        };
        let begun = async {
            if block {
                self.ask(client, "BEGIN").await?;
                for n in first..=last {
                    self.ask(client, &insert(n)).await?;
                }
            }
            Ok::<_, Failed>(())
        };
        if let Err(failed) = begun.await {
            // COMMIT was never sent, so the transaction has no effect.
            let rolled_back = failed.answered && self.ask(client, "ROLLBACK").await.is_ok();
            return (Answer::Refused, rolled_back);
        }
        let last_word = if block { "COMMIT".to_owned() } else { insert(first) };
        match self.ask(client, &last_word).await {
            Ok(_) => (Answer::Done, true),
            Err(failed) if failed.open => (Answer::Unknown, failed.answered),
            Err(failed) => {
                let usable =
                    failed.answered && (!block || self.ask(client, "ROLLBACK").await.is_ok());
                (Answer::Refused, usable)
            }
        }
    }

    async fn ask(&self, client: &Client, sql: &str) -> Result<Vec<SimpleQueryMessage>, Failed> {
        let answered = tokio::time::timeout(ANSWER_WAIT, client.simple_query(sql)).await;
        let failed = match answered {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(error)) => match error.as_db_error() {
                Some(reported) => {
                    let code = reported.code().code();
                    self.log.reason(&format!("{code} {}", reported.message()));
                    let open = code.starts_with("08") || code.starts_with("57") && code != "57P03";
                    let is_closed = client.is_closed() || reported.severity() == "FATAL";
                    Failed { open, answered: !is_closed && !code.starts_with("57P0") }
                }
                None => {
                    self.log.reason("the gateway closed the connection");
                    Failed { open: true, answered: false }
                }
            },
            Err(_) => {
                self.log.reason(&format!("no answer for {} s", ANSWER_WAIT.as_secs()));
                Failed { open: true, answered: false }
            }
        };
        Err(failed)
    }
}

/// A failed statement.
struct Failed {
    /// Whether the statement may have taken effect.
    open: bool,
    /// Whether the session is still usable.
    answered: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(began: u64, ended: u64, attempt: Attempt) -> Entry {
        let ms = Duration::from_millis;
        Entry { began: ms(began), ended: ms(ended), attempt }
    }

    fn write(n: i64, answer: Answer) -> Attempt {
        Attempt::Write { client: 1, first: n, last: n, answer }
    }

    #[test]
    fn answers_are_compared_with_the_rows_in_the_table() {
        let entries = vec![
            entry(0, 10, write(1, Answer::Done)),
            entry(20, 30, write(2, Answer::Done)),
            entry(40, 900, write(3, Answer::Unknown)),
            entry(40, 900, write(4, Answer::Refused)),
            entry(40, 900, write(5, Answer::Refused)),
            entry(90, 1_030, write(6, Answer::Done)),
            entry(1_040, 1_050, write(7, Answer::Done)),
            entry(1_050, 1_060, Attempt::Read { stale: true, replica: true }),
            entry(1_060, 1_070, Attempt::LoginFailed),
        ];
        let history = History { entries, reasons: Vec::new() };
        // Write 2 is lost, 5 exists although it failed, and 3 may exist or not.
        let rows = [(1, 1), (1, 3), (1, 5), (1, 6), (1, 7)].into();
        let m = history.measures(&rows, Some(100), Some(1_031));
        assert_eq!((m.acknowledged, m.lost, m.refused, m.denied, m.unknown), (4, 1, 2, 1, 1));
        assert_eq!((m.reads, m.stale, m.replica_reads, m.logins_failed), (1, 1, 1, 1));
        assert_eq!(m.write_gap_ms, 1_000);
        assert_eq!(m.first_write_ms, Some(950));
        let rate = history.rate();
        assert_eq!(rate.len(), 11);
        assert_eq!(rate[0], Column { written: 2, errors: 0 });
        assert_eq!(rate[9], Column { written: 0, errors: 3 });
        assert_eq!(rate[10], Column { written: 2, errors: 1 });
    }
}
