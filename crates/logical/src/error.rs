//! The errors of this crate.

use std::time::Duration;

use quorate_sql::LoginError;

/// A connection that cannot be used further. A new connection may work.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The network or TLS failed.
    #[error("the connection failed: {0}")]
    Io(#[from] std::io::Error),
    /// The server closed the connection, or ended the stream.
    #[error("the server closed the connection")]
    Closed,
    /// The server did not answer in time.
    #[error("the server did not answer within {} s", .0.as_secs())]
    Silent(Duration),
    /// The server offers no login that proves its identity.
    #[error(
        "the gateway offers no password login over TLS: check the address, and gateway.tls and \
         gateway.access of the gateway's cluster"
    )]
    Unproven,
    /// The server returned an error.
    #[error("{message} ({code})")]
    Server {
        /// The SQLSTATE.
        code: String,
        /// The server's message.
        message: String,
    },
    /// The server violated the protocol.
    #[error(transparent)]
    Protocol(#[from] quorate_wire::Error),
}

impl From<LoginError> for Error {
    fn from(error: LoginError) -> Self {
        match error {
            LoginError::Io(error) => Self::Io(error),
            LoginError::Closed => Self::Closed,
            LoginError::Unacceptable(_) => Self::Unproven,
            LoginError::Server { code, message } => Self::Server { code, message },
            LoginError::Protocol(error) => Self::Protocol(error),
        }
    }
}

impl Error {
    /// Whether the server answered, so that another attempt would end alike.
    pub fn is_answer(&self) -> bool {
        matches!(self, Self::Server { .. } | Self::Unproven)
    }
}
