//! A connection whose values are all text. tokio-postgres has no replication connections, and ends
//! each statement with a Sync, so its pipelines continue after an error.

use std::collections::HashMap;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use postgres_protocol::message::frontend;
use quorate_sql::{Io, LoggedIn};
use quorate_wire::backend::{DATA_ROW, ERROR, Fields, READY};
use quorate_wire::frame::{self, Message};
use quorate_wire::replication;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, timeout};

use crate::limits::{ANSWER_WAIT, READ_BYTES};
use crate::{Error, Pipeline, Statement};

/// The protocol's message that reports a setting.
pub(crate) const PARAMETER_STATUS: u8 = b'S';
const BIND: u8 = b'B';
const COMMAND_COMPLETE: u8 = b'C';

/// The values of a row, as PostgreSQL prints them.
pub type Row = Vec<Option<String>>;

/// A connection. It stays usable only after [`Error::Server`], and after no cancelled request.
pub struct Connection {
    io: Box<dyn Io>,
    inbox: Inbox,
    /// The prepared statements, by their SQL.
    statements: HashMap<String, Statement>,
    deferred: Pipeline,
}

/// Received bytes, and the state of the server's answer.
struct Inbox {
    buf: BytesMut,
    /// The server's major version.
    major: Option<u32>,
    /// The statements of the last request that have ended without an error.
    completed: usize,
    /// The longest silence within an answer. On a narrow line, the whole answer may take any time.
    answer_wait: Option<Duration>,
    heard: Instant,
}

impl Connection {
    /// Reads the messages that follow an accepted login.
    pub(crate) async fn after_login(
        accepted: LoggedIn,
        answer_wait: Option<Duration>,
    ) -> Result<Self, Error> {
        let mut this = Self::over(accepted, answer_wait);
        this.inbox.answer(&mut this.io, READY).await?;
        Ok(this)
    }

    pub(crate) fn over(LoggedIn { io, unread }: LoggedIn, answer_wait: Option<Duration>) -> Self {
        Self {
            io,
            inbox: Inbox {
                buf: unread,
                major: None,
                completed: 0,
                answer_wait,
                heard: Instant::now(),
            },
            statements: HashMap::new(),
            deferred: Pipeline::default(),
        }
    }

    pub(crate) fn major(&self) -> Option<u32> {
        self.inbox.major
    }

    /// Runs one statement with parameters, and returns its rows. The statement stays prepared.
    ///
    /// # Errors
    /// Any [`Error`]. The statement may have taken effect, except after [`Error::Server`].
    pub async fn query(&mut self, sql: &str, values: &[Option<&str>]) -> Result<Vec<Row>, Error> {
        self.defer(sql, values).await?;
        self.flush().await
    }

    /// Queues a statement that returns no rows, to save a round trip. The next request runs it first,
    /// and fails if it fails.
    ///
    /// # Errors
    /// Any [`Error`], if the statement cannot be prepared. The queue is empty then.
    pub async fn defer(&mut self, sql: &str, values: &[Option<&str>]) -> Result<(), Error> {
        let statement = self.prepare(sql).await?;
        self.deferred.push(statement, values.iter().copied());
        Ok(())
    }

    pub(crate) async fn flush(&mut self) -> Result<Vec<Row>, Error> {
        let deferred = std::mem::take(&mut self.deferred);
        if deferred.statements() == 0 {
            return Ok(Vec::new());
        }
        self.ask(deferred.finish(), READY).await
    }

    /// Runs statements without parameters.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn batch(&mut self, sql: &str) -> Result<(), Error> {
        self.simple(sql).await.map(drop)
    }

    /// The same, and returns their rows. Replication connections take no other kind of query.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn simple(&mut self, sql: &str) -> Result<Vec<Row>, Error> {
        self.flush().await?;
        let mut out = BytesMut::new();
        replication::put_query(&mut out, sql);
        self.ask(out, READY).await
    }

    /// Begins a query whose rows [`Self::next_row`] returns one by one.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn scan(&mut self, sql: &str) -> Result<(), Error> {
        self.flush().await?;
        let mut out = BytesMut::new();
        replication::put_query(&mut out, sql);
        self.send(out).await
    }

    /// Like [`Self::scan`], with the values in PostgreSQL's binary format.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn scan_binary(&mut self, sql: &str) -> Result<(), Error> {
        self.flush().await?;
        let mut out = BytesMut::new();
        frontend::parse("", sql, [], &mut out)?;
        // The unnamed portal and statement, no formats, no parameters, and one format of results.
        frame::put(&mut out, BIND, |body| body.extend([0, 0, 0, 0, 0, 0, 0, 1, 0, 1]));
        frontend::execute("", 0, &mut out)?;
        frontend::sync(&mut out);
        self.send(out).await
    }

    /// The next row for [`crate::pgoutput::query_row`], without a time limit. `None` after the last.
    ///
    /// # Errors
    /// Any [`Error`]. The connection is unusable then.
    pub async fn next_row(&mut self) -> Result<Option<Bytes>, Error> {
        loop {
            match self.message().await? {
                Message { tag: DATA_ROW, body } => return Ok(Some(body)),
                Message { tag: READY, .. } => return Ok(None),
                _ => {}
            }
        }
    }

    /// Prepares a statement, unless this connection has it already.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn prepare(&mut self, sql: &str) -> Result<Statement, Error> {
        if let Some(statement) = self.statements.get(sql) {
            return Ok(*statement);
        }
        self.flush().await?;
        let statement = Statement(self.statements.len());
        let mut out = BytesMut::new();
        frontend::parse(&statement.0.to_string(), sql, [], &mut out)?;
        frontend::sync(&mut out);
        self.ask(out, READY).await?;
        self.statements.insert(sql.to_owned(), statement);
        Ok(statement)
    }

    /// Runs a pipeline up to its first error, and returns the rows of all statements.
    ///
    /// # Errors
    /// Any [`Error`]. [`Self::completed`] then counts the statements before the failed one.
    pub async fn run(&mut self, pipeline: Pipeline) -> Result<Vec<Row>, Error> {
        self.flush().await?;
        self.ask(pipeline.finish(), READY).await
    }

    /// Closes all prepared statements, whose result types a schema change may have altered.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn forget_statements(&mut self) -> Result<(), Error> {
        self.batch("DEALLOCATE ALL").await?;
        self.statements.clear();
        Ok(())
    }

    /// Bears a silence of this length in each answer from now on.
    pub fn wait_for_answers(&mut self, wait: Duration) {
        self.inbox.answer_wait = Some(wait);
    }

    /// The number of statements that the last request has completed.
    pub fn completed(&self) -> usize {
        self.inbox.completed
    }

    /// Sends a request, and returns the rows before the message `last`. Reads while it writes: a
    /// server that cannot send its answers stops reading.
    pub(crate) async fn ask(&mut self, out: BytesMut, last: u8) -> Result<Vec<Row>, Error> {
        let (mut reader, mut writer) = tokio::io::split(&mut self.io);
        let wait = self.inbox.answer_wait;
        let sent = within(wait, write(&mut writer, &out));
        let answer = self.inbox.answer(&mut reader, last);
        // The server's error explains more than a broken pipe.
        let (sent, answer) = tokio::join!(sent, answer);
        answer.and_then(|rows| sent.map(|()| rows))
    }

    pub(crate) async fn send(&mut self, out: BytesMut) -> Result<(), Error> {
        within(Some(ANSWER_WAIT), write(&mut self.io, &out)).await
    }

    /// The next message, within the time for an answer.
    pub(crate) async fn timely_message(&mut self) -> Result<Message, Error> {
        let wait = self.inbox.answer_wait.unwrap_or(ANSWER_WAIT);
        self.inbox.message(&mut self.io, Some(wait)).await
    }

    /// The next message. A cancelled call loses nothing.
    pub(crate) async fn message(&mut self) -> Result<Message, Error> {
        self.inbox.message(&mut self.io, None).await
    }

    /// When bytes last arrived.
    pub(crate) fn heard(&self) -> Instant {
        self.inbox.heard
    }
}

async fn within<T>(
    wait: Option<Duration>,
    work: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    match wait {
        Some(wait) => timeout(wait, work).await.map_err(|_| Error::Silent(wait))?,
        None => work.await,
    }
}

async fn write(io: &mut (impl AsyncWrite + Unpin), out: &[u8]) -> Result<(), Error> {
    io.write_all(out).await?;
    Ok(io.flush().await?)
}

impl Inbox {
    async fn answer(
        &mut self,
        io: &mut (impl AsyncRead + Unpin),
        last: u8,
    ) -> Result<Vec<Row>, Error> {
        let text = |value: Option<Bytes>| value.map(|v| String::from_utf8_lossy(&v).into_owned());
        let mut rows = Vec::new();
        self.completed = 0;
        loop {
            let Message { tag, body } = match self.message(io, self.answer_wait).await {
                Err(error @ Error::Server { .. }) => {
                    // After a fatal error, the server closes the connection instead.
                    while self
                        .message(io, self.answer_wait)
                        .await
                        .is_ok_and(|message| message.tag != READY)
                    {}
                    return Err(error);
                }
                other => other?,
            };
            match tag {
                _ if tag == last => return Ok(rows),
                DATA_ROW => {
                    rows.push(replication::text_columns(&body)?.into_iter().map(text).collect());
                }
                COMMAND_COMPLETE => self.completed += 1,
                PARAMETER_STATUS => self.major = major(&body).or(self.major),
                _ => {}
            }
        }
    }

    async fn message(
        &mut self,
        io: &mut (impl AsyncRead + Unpin),
        silence: Option<Duration>,
    ) -> Result<Message, Error> {
        loop {
            if let Some(message) = self.received()? {
                return Ok(message);
            }
            self.buf.reserve(READ_BYTES);
            if within(silence, async { Ok(io.read_buf(&mut self.buf).await?) }).await? == 0 {
                return Err(Error::Closed);
            }
            self.heard = Instant::now();
        }
    }

    fn received(&mut self) -> Result<Option<Message>, Error> {
        match frame::take(&mut self.buf, quorate_wire::limits::MESSAGE_MAX)? {
            Some(Message { tag: ERROR, body }) => {
                let fields = Fields::parse(&body)?;
                Err(Error::Server { code: fields.code().into(), message: fields.message().into() })
            }
            other => Ok(other),
        }
    }
}

/// The major version, if the message reports the setting `server_version`.
fn major(status: &[u8]) -> Option<u32> {
    let version = status.strip_prefix(b"server_version\0")?;
    str::from_utf8(version.split(|byte| !byte.is_ascii_digit()).next()?).ok()?.parse().ok()
}
