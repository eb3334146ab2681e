//! A session that gives way to everybody, and questions to the task that owns it.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use quorate_agent::shared::background::Task;
use quorate_api::queries::QueriesReport;
use quorate_core::NodeId;
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, NoTls, SimpleQueryMessage, SimpleQueryRow};

use crate::Shared;

/// A wait of `deadlock_timeout` would cancel autovacuum. `DROP DATABASE` and `CREATE DATABASE` wait 5 s
/// for other sessions, so a visit must be shorter.
const LIMITS: &str = "-c lock_timeout=100ms -c statement_timeout=3s \
    -c max_parallel_workers_per_gather=0 -c stats_fetch_consistency=none";

/// `pg_stat_statements` converts all texts to its database's encoding, and fails at the first bad one.
const UNCONVERTIBLE: [SqlState; 2] =
    [SqlState::CHARACTER_NOT_IN_REPERTOIRE, SqlState::UNTRANSLATABLE_CHARACTER];
const BROKEN: &str = "the connection to its PostgreSQL failed: try again";

/// Why a question has no answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Failure {
    /// It may have one later.
    Passing(String),
    /// An operator must enable `pg_stat_statements` in this way.
    Disabled(String),
}

impl Failure {
    pub(crate) fn report(self, node: NodeId) -> QueriesReport {
        let mut report = QueriesReport::default();
        match self {
            Self::Passing(why) => report.problems.insert(node, why),
            Self::Disabled(remedy) => report.disabled.insert(node, remedy),
        };
        report
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Passing(text) | Self::Disabled(text)) = self;
        f.write_str(text)
    }
}

impl From<tokio_postgres::Error> for Failure {
    fn from(error: tokio_postgres::Error) -> Self {
        Self::Passing(match error.as_db_error() {
            Some(error) if *error.code() == SqlState::LOCK_NOT_AVAILABLE => {
                "a catalog is locked: try again".to_owned()
            }
            Some(error) if UNCONVERTIBLE.contains(error.code()) => {
                "a name or statement from a database with another encoding cannot be converted. If texts \
                 are missing, run `SELECT pg_stat_statements_reset()` on that node's private socket"
                    .to_owned()
            }
            Some(error) => format!("its PostgreSQL reports: {}", error.message()),
            None => BROKEN.to_owned(),
        })
    }
}

/// Where a task sends its answer.
pub(crate) type Answer<T> = oneshot::Sender<Result<T, Failure>>;

pub(crate) async fn ask<Q, T>(
    task: &mpsc::Sender<Q>,
    question: impl FnOnce(Answer<T>) -> Q,
    wait: Duration,
) -> Result<T, Failure> {
    let (answer, answered) = oneshot::channel();
    // A full queue drops the question, which ends the wait.
    drop(task.try_send(question(answer)));
    let late = || Failure::Passing("its PostgreSQL did not answer in time: try again".to_owned());
    timeout(wait, answered).await.ok().and_then(Result::ok).ok_or_else(late)?
}

pub(crate) struct Session {
    client: Client,
    /// Ends with the server process.
    connection: JoinHandle<()>,
}

impl Session {
    /// Without a database, role `quorate` logs in to its own.
    pub(crate) async fn open(shared: &Shared, database: Option<&str>) -> Result<Self, Failure> {
        if !shared.is_up() {
            let why = "its PostgreSQL accepts no connections: see `quorate status`";
            return Err(Failure::Passing(why.to_owned()));
        }
        let mut login = shared.server.admin.watch_login(database);
        let options = format!("{} {LIMITS}", login.get_options().unwrap_or_default());
        login.options(options);
        let socket = shared.server.options.socket();
        let (opened, client) = oneshot::channel();
        let connection = tokio::spawn(async move {
            let Ok(mut stream) = UnixStream::connect(socket).await else { return };
            match login.connect_raw(&mut stream, NoTls).await {
                Ok((client, connection)) => {
                    drop(opened.send(Ok(client)));
                    let _ = connection.await;
                }
                Err(error) => return drop(opened.send(Err(error))),
            }
            // PostgreSQL closes its side only when the process has given up its place.
            let _ = stream.shutdown().await;
            let _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
        });
        // Any answer shows that the postmaster works, even a rejection.
        shared.server.background.begin(Task::Login);
        let client = client.await;
        shared.server.background.rest(&Task::Login);
        let client = client.map_err(|_| Failure::Passing(BROKEN.to_owned()))??;
        Ok(Self { client, connection })
    }

    /// Runs one query in a session of its own.
    pub(crate) async fn once(
        shared: &Shared,
        database: &str,
        sql: &str,
    ) -> Result<Vec<Row>, Failure> {
        let session = Self::open(shared, Some(database)).await?;
        let rows = session.rows(sql).await;
        session.close().await;
        rows
    }

    pub(crate) async fn close(self) {
        drop(self.client);
        let _ = self.connection.await;
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.client.is_closed()
    }

    pub(crate) async fn rows(&self, sql: &str) -> Result<Vec<Row>, Failure> {
        let messages = self.client.simple_query(sql).await?.into_iter();
        let rows = messages.filter_map(|message| match message {
            SimpleQueryMessage::Row(row) => Some(Row(row)),
            _ => None,
        });
        Ok(rows.collect())
    }
}

/// An expression for a name in the session's database, where `SQL_ASCII` allows any bytes.
pub(crate) fn name_as_hex(name: &str) -> String {
    let encoding = "CASE getdatabaseencoding() WHEN 'SQL_ASCII' THEN 'SQL_ASCII' ELSE 'UTF8' END";
    format!("encode(convert_to({name}, {encoding}), 'hex')")
}

/// A row whose nulls are empty, 0 or false. So is a name in another encoding than its database's.
pub(crate) struct Row(SimpleQueryRow);

impl Row {
    pub(crate) fn text(&self, column: usize) -> &str {
        self.0.try_get(column).ok().flatten().unwrap_or_default()
    }

    pub(crate) fn optional<T: FromStr>(&self, column: usize) -> Option<T> {
        self.text(column).parse().ok()
    }

    pub(crate) fn get<T: FromStr + Default>(&self, column: usize) -> T {
        self.optional(column).unwrap_or_default()
    }

    pub(crate) fn is_true(&self, column: usize) -> bool {
        self.text(column) == "t"
    }
}
