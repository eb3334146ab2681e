//! Logs in at a PostgreSQL that Quorate does not run.
//!
//! The local walreceiver keeps its connection to the relay, which is how an election stops it. So
//! Quorate logs in for it, and no file of PostgreSQL has the password.

use std::io;

use bytes::{Bytes, BytesMut};
use postgres_protocol::message::frontend;
use quorate_core::state::Source;
use quorate_link::Resolver;
use quorate_replication::BoxStream;
use quorate_sql::{Conninfo, LoggedIn, LoginError, Trust};
use quorate_wire::backend::{AUTHENTICATION, DATA_ROW, ERROR, Fields, READY};
use quorate_wire::frame::{self, Message};
use quorate_wire::replication;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::limits::{ANSWER_WAIT, MESSAGE_BYTES_MAX};

/// The keywords that have an effect.
const KEYWORDS: [&str; 7] =
    ["host", "port", "user", "password", "sslmode", "sslrootcert", "channel_binding"];
/// Keywords that people copy from `primary_conninfo`. Without them, a connection is no less protected.
const IGNORED: [&str; 13] = [
    "application_name",
    "connect_timeout",
    "dbname",
    "hostaddr",
    "keepalives",
    "keepalives_idle",
    "keepalives_interval",
    "keepalives_retries",
    "load_balance_hosts",
    "options",
    "sslnegotiation",
    "target_session_attrs",
    "tcp_user_timeout",
];
const USAGE: &str = "the connection string needs host (TCP) and user. It may have port, password, \
                     sslmode, sslrootcert and channel_binding";

/// A connection string.
#[derive(Clone)]
pub struct Login {
    conninfo: Conninfo,
    /// `host:port` of each server.
    pub hosts: Vec<String>,
}

/// A connection that is ready for a query.
pub struct Session {
    io: BoxStream,
    pub(super) unread: BytesMut,
    /// The server's messages from its acceptance on.
    pub(super) greeting: Vec<Message>,
}

impl Login {
    /// Reads a connection string. `password` counts if the string has none.
    ///
    /// # Errors
    /// What is wrong. It quotes nothing, because any word may be a part of the password.
    pub fn parse(text: &str, password: Option<&str>) -> Result<Self, String> {
        let conninfo = read(text, password)?;
        let hosts = conninfo.tcp_hosts().ok_or(USAGE)?;
        conninfo.tls().map_err(|error| error.to_string())?;
        Ok(Self { conninfo, hosts })
    }

    /// The login of a source.
    ///
    /// # Errors
    /// If it is no server.
    pub fn of(source: &Source) -> Result<Self, String> {
        let Source::Server { login, password, hosts } = source else {
            return Err(format!("{source} is no server"));
        };
        let conninfo = read(&login.0, password.as_ref().map(|password| password.0.as_str()))?;
        Ok(Self { conninfo, hosts: hosts.clone() })
    }

    /// Opens a session for physical replication, or else for SQL in the database `postgres`.
    ///
    /// # Errors
    /// The network's error with its kind, or the server's message.
    pub async fn open(&self, host: &str, replicates: bool) -> io::Result<Session> {
        Resolver::system().resolve(host).await?;
        let opened = async {
            let tcp = Resolver::system().connect(host).await?;
            quorate_link::tune(&tcp)?;
            let name =
                host.rsplit_once(':').map_or(host, |(name, _)| name).trim_matches(['[', ']']);
            let parameters = [
                ("database", "postgres"),
                ("replication", if replicates { "true" } else { "false" }),
                ("application_name", "quorate-follower"),
                ("search_path", "pg_catalog"),
            ];
            let accepted =
                quorate_sql::log_in(tcp, &self.conninfo, name, Trust::Libpq, &parameters);
            let LoggedIn { io, unread } = accepted.await.map_err(with_kind)?;
            let mut session = Session { io: Box::new(io), unread, greeting: Vec::new() };
            let acceptance = Message { tag: AUTHENTICATION, body: Bytes::from_static(&[0; 4]) };
            session.greeting =
                [acceptance].into_iter().chain(session.until_ready().await?).collect();
            Ok(session)
        };
        timeout(ANSWER_WAIT, Box::pin(opened)).await.map_err(|_| io::ErrorKind::TimedOut)?
    }
}

fn read(text: &str, password: Option<&str>) -> Result<Conninfo, String> {
    let is_usable = |it: &Conninfo| {
        it.has_only(&[&KEYWORDS[..], &IGNORED].concat())
            && !it.get("user").is_empty()
            && matches!(it.get("channel_binding"), "" | "disable" | "prefer" | "require")
    };
    let conninfo = Conninfo::read(text).filter(is_usable).ok_or(USAGE)?;
    Ok(match password.filter(|_| conninfo.get("password").is_empty()) {
        Some(password) => conninfo.with("password", password),
        None => conninfo,
    })
}

/// Callers tell a server that is down from one that rejects them by the error's kind.
fn with_kind(error: LoginError) -> io::Error {
    match error {
        LoginError::Io(error) => error,
        LoginError::Server { code, message } => rejection(&code, &message),
        other => io::Error::other(other),
    }
}

fn rejection(code: &str, message: &str) -> io::Error {
    let is_denied = code.starts_with("28") || code == "42501";
    let kind = if is_denied { io::ErrorKind::PermissionDenied } else { io::ErrorKind::Other };
    io::Error::new(kind, message)
}

impl Drop for Session {
    /// Logs out. A server logs each connection that just ends.
    fn drop(&mut self) {
        if self.greeting.is_empty() {
            return;
        }
        let mut io = self.take_io();
        let mut out = BytesMut::new();
        frontend::terminate(&mut out);
        tokio::spawn(async move {
            timeout(ANSWER_WAIT, async { io.write_all(&out).await.and(io.shutdown().await) }).await
        });
    }
}

impl Session {
    /// Takes the connection away, for a tunnel.
    pub(super) fn take_io(&mut self) -> BoxStream {
        std::mem::replace(&mut self.io, Box::new(tokio::io::empty()))
    }

    /// Runs a short query. A null is an empty text.
    ///
    /// # Errors
    /// As for [`Login::open`]. The session is unusable then.
    pub async fn rows(&mut self, query: &str) -> io::Result<Vec<Vec<String>>> {
        let mut out = BytesMut::new();
        replication::put_query(&mut out, query);
        self.send(&out).await?;
        let answer = timeout(ANSWER_WAIT, self.until_ready())
            .await
            .map_err(|_| io::ErrorKind::TimedOut)??;
        let row = |message: &Message| {
            let columns = replication::text_columns(&message.body).map_err(io::Error::other)?;
            Ok(columns
                .into_iter()
                .map(|v| String::from_utf8_lossy(&v.unwrap_or_default()).into_owned())
                .collect())
        };
        answer.iter().filter(|message| message.tag == DATA_ROW).map(row).collect()
    }

    /// A setting that the server has reported at login.
    pub fn reported(&self, name: &str) -> Option<&str> {
        self.greeting.iter().filter(|message| message.tag == b'S').find_map(|message| {
            let text = str::from_utf8(&message.body).ok()?;
            text.strip_prefix(name)?.strip_prefix('\0')?.strip_suffix('\0')
        })
    }

    async fn until_ready(&mut self) -> io::Result<Vec<Message>> {
        let mut all = Vec::<Message>::new();
        let mut bytes = 0;
        while all.last().is_none_or(|last| last.tag != READY) {
            let message = self.message().await?;
            bytes += size_of::<Message>() + message.body.len();
            if bytes > MESSAGE_BYTES_MAX {
                return Err(io::Error::other("the server's answer is too long"));
            }
            all.push(message);
        }
        Ok(all)
    }

    async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.io.write_all(bytes).await?;
        self.io.flush().await
    }

    async fn message(&mut self) -> io::Result<Message> {
        loop {
            match frame::take(&mut self.unread, MESSAGE_BYTES_MAX).map_err(io::Error::other)? {
                Some(Message { tag: ERROR, body }) => {
                    let error = Fields::parse(&body).map_err(io::Error::other)?;
                    return Err(rejection(error.code(), error.message()));
                }
                Some(message) => return Ok(message),
                None if self.io.read_buf(&mut self.unread).await? == 0 => {
                    return Err(io::Error::other("the server closed the connection"));
                }
                None => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_string_names_each_host_and_no_error_quotes_it() {
        let hosts = |text| Login::parse(text, None).map(|login| login.hosts.join(" "));
        assert_eq!(hosts("host=a,::1 user=r").unwrap(), "a:5432 [::1]:5432");
        assert_eq!(hosts("postgresql://r@a:1,b:2").unwrap(), "a:1 b:2");
        for wrong in [
            "host=a",
            "host=a,b,c port=1,2 user=r",
            "host=a user=r sslcert=hunter2",
            "host=/tmp user=r",
            "host=a user=r password=x hunter2",
            "host=a user=r sslmode=verify-full",
        ] {
            assert!(!hosts(wrong).unwrap_err().contains("hunter2"));
        }
    }
}
