//! The stream of a logical slot.

use bytes::{Bytes, BytesMut};
use postgres_protocol::escape::escape_identifier;
use quorate_core::Lsn;
use quorate_wire::backend::{COPY_BOTH, COPY_DATA, NOTICE};
use quorate_wire::replication::{FromServer, StatusUpdate, XLOG_HEADER, put_query};

use crate::connection::PARAMETER_STATUS;
use crate::{Connection, Error, Login};

/// A cluster's changes. From PostgreSQL 16 on, the server omits transactions that it has applied for
/// others. PostgreSQL 15 marks them with [`crate::pgoutput::Message::Origin`].
pub struct Stream(Connection);

/// A message of the stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A message for [`crate::pgoutput::Message::parse`].
    Data(Bytes),
    /// The server has decoded its WAL up to this position.
    Keepalive(Lsn),
}

impl Stream {
    /// Begins with the first transaction that commits after `from`. `publication` must need no
    /// quotes.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn start(
        address: &str,
        login: &Login,
        slot: &str,
        publication: &'static str,
        from: Lsn,
    ) -> Result<Self, Error> {
        let connection = Connection::with(address, login, &[("replication", "database")]).await?;
        let filter = if connection.major() >= Some(16) { ", origin 'none'" } else { "" };
        Self::on(connection, slot, from, &format!("publication_names '{publication}'{filter}"))
            .await
    }

    /// The same on a replication connection, with these options of `pgoutput`.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn on(
        mut connection: Connection,
        slot: &str,
        from: Lsn,
        options: &str,
    ) -> Result<Self, Error> {
        let command = format!(
            "START_REPLICATION SLOT {} LOGICAL {from} (proto_version '1', {options})",
            escape_identifier(slot)
        );
        let mut out = BytesMut::new();
        put_query(&mut out, &command);
        connection.ask(out, COPY_BOTH).await?;
        Ok(Self(connection))
    }

    /// Waits for the next event, without a time limit. A cancelled call loses nothing.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn receive(&mut self) -> Result<Event, Error> {
        loop {
            let message = self.0.message().await?;
            match message.tag {
                COPY_DATA => {}
                NOTICE | PARAMETER_STATUS => continue,
                _ => return Err(Error::Closed),
            }
            match FromServer::parse(&message.body)? {
                FromServer::XLogData { .. } => {
                    return Ok(Event::Data(message.body.slice(XLOG_HEADER..)));
                }
                FromServer::Keepalive { end, .. } => return Ok(Event::Keepalive(end)),
                FromServer::Other => {}
            }
        }
    }

    /// When [`Self::receive`] last got bytes. On a narrow line, one row can take long.
    pub fn heard(&self) -> tokio::time::Instant {
        self.0.heard()
    }

    /// Lets the slot forget all transactions up to a position, and requests a keepalive.
    ///
    /// # Errors
    /// [`Error::Io`], [`Error::Silent`].
    pub async fn confirm(&mut self, end: Lsn) -> Result<(), Error> {
        let mut out = BytesMut::new();
        StatusUpdate { write: end, flush: end, apply: end, clock: 0, reply: true }.put(&mut out);
        self.0.send(out).await
    }
}
