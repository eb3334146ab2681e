//! A replication connection to the local server: login and simple commands.

use std::path::Path;

use bytes::{Bytes, BytesMut};
use quorate_wire::backend::{AUTHENTICATION, DATA_ROW, ERROR, Fields, READY};
use quorate_wire::frame::{self, Message};
use quorate_wire::{Startup, replication};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use crate::{Error, limits};

/// Connects to a unix socket of PostgreSQL.
pub(crate) async fn connect(pg_socket: &Path) -> Result<UnixStream, Error> {
    let doing = "connecting to the local PostgreSQL";
    UnixStream::connect(pg_socket).await.map_err(Error::io(doing))
}

/// A connection that is read message by message.
#[derive(Debug)]
pub struct Connection {
    pub(crate) stream: UnixStream,
    pub(crate) buf: BytesMut,
}

impl Connection {
    /// Connects and logs in as a physical replication client, by peer or trust authentication.
    ///
    /// # Errors
    /// [`Error::Server`] when the server rejects the login.
    pub async fn replication(
        pg_socket: &Path,
        user: &str,
        application_name: &str,
    ) -> Result<Self, Error> {
        const DOING: &str = "logging in to the local PostgreSQL for replication";
        let mut this = Self { stream: connect(pg_socket).await?, buf: BytesMut::new() };
        let startup = Startup::new(&[
            ("user", user),
            ("replication", "true"),
            ("application_name", application_name),
            ("wal_sender_timeout", limits::SENDER_TIMEOUT),
        ]);
        this.stream.write_all(&startup.encode()).await.map_err(Error::io(DOING))?;
        loop {
            let message = this.message(DOING).await?;
            match message.tag {
                READY => return Ok(this),
                AUTHENTICATION if message.body[..] != [0; 4] => {
                    return Err(Error::Server {
                        doing: DOING,
                        code: "28000".into(),
                        message: "that it needs a password on its private socket".into(),
                    });
                }
                // Parameters, the cancel key, notices.
                _ => {}
            }
        }
    }

    /// Runs a command and returns its only row.
    ///
    /// # Errors
    /// [`Error::Server`] when the command fails.
    pub async fn query_row(&mut self, sql: &str, doing: &'static str) -> Result<Bytes, Error> {
        self.send_query(sql, doing).await?;
        let mut row = Bytes::new();
        loop {
            let message = self.message(doing).await?;
            match message.tag {
                DATA_ROW => row = message.body,
                READY => return Ok(row),
                _ => {}
            }
        }
    }

    /// Sends a command, whose answer is to be read by [`Self::message`].
    ///
    /// # Errors
    /// [`Error::Io`].
    pub async fn send_query(&mut self, sql: &str, doing: &'static str) -> Result<(), Error> {
        let mut out = BytesMut::new();
        replication::put_query(&mut out, sql);
        self.stream.write_all(&out).await.map_err(Error::io(doing))
    }

    /// Sends bytes to a command that has answered with CopyInResponse.
    ///
    /// # Errors
    /// [`Error::Io`].
    pub async fn send_copy_data(&mut self, data: &[u8], doing: &'static str) -> Result<(), Error> {
        let mut out = BytesMut::new();
        frame::put(&mut out, b'd', |body| body.extend_from_slice(data));
        self.stream.write_all(&out).await.map_err(Error::io(doing))
    }

    /// Ends the bytes of [`Self::send_copy_data`].
    ///
    /// # Errors
    /// [`Error::Io`].
    pub async fn send_copy_done(&mut self, doing: &'static str) -> Result<(), Error> {
        let mut out = BytesMut::new();
        frame::put(&mut out, b'c', |_| {});
        self.stream.write_all(&out).await.map_err(Error::io(doing))
    }

    /// The next message. An error message of the server becomes an [`Error::Server`].
    ///
    /// # Errors
    /// [`Error::Server`], [`Error::Closed`].
    pub async fn message(&mut self, doing: &'static str) -> Result<Message, Error> {
        loop {
            if let Some(message) = frame::take(&mut self.buf, limits::MESSAGE_MAX)? {
                if message.tag == ERROR {
                    let fields = Fields::parse(&message.body)?;
                    let (code, message) = (fields.code().into(), fields.message().into());
                    return Err(Error::Server { doing, code, message });
                }
                return Ok(message);
            }
            if self.buf.capacity() == self.buf.len() {
                self.buf.reserve(limits::WAL_CHUNK);
            }
            let n = self.stream.read_buf(&mut self.buf).await.map_err(Error::io(doing))?;
            if n == 0 {
                return Err(Error::Closed { doing });
            }
        }
    }
}
