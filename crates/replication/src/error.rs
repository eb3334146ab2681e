//! Errors of replication connections.

use std::io;

use quorate_wire::Retry;

/// A failure outside the data path. A refusal is an ordinary result of its function, and no error.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A socket or stream failed.
    #[error("{doing}")]
    Io {
        /// The operation that failed.
        doing: &'static str,
        /// The failure.
        source: io::Error,
    },
    /// Bytes that are not PostgreSQL's protocol.
    #[error("invalid bytes on a replication stream")]
    Wire(#[from] quorate_wire::Error),
    /// The local server refused.
    #[error("{doing}: PostgreSQL reports {message} (SQLSTATE {code})")]
    Server {
        /// The operation that failed.
        doing: &'static str,
        /// SQLSTATE.
        code: String,
        /// Its message.
        message: String,
    },
    /// A message that the protocol does not allow there.
    #[error("{doing}: unexpected message type {tag:#04x}")]
    Unexpected {
        /// The operation that failed.
        doing: &'static str,
        /// Its first byte.
        tag: u8,
    },
    /// The other side closed the stream.
    #[error("{doing}: the other side closed the connection")]
    Closed {
        /// The operation that failed.
        doing: &'static str,
    },
    /// The other side took too long.
    #[error("{doing}: timed out waiting for an answer")]
    TimedOut {
        /// The operation that timed out.
        doing: &'static str,
    },
}

impl Error {
    /// Wraps an IO error with what was being done.
    pub(crate) fn io(doing: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| Error::Io { doing, source }
    }

    /// When to try again.
    pub fn retry(&self) -> Retry {
        match self {
            Error::Io { .. } | Error::Closed { .. } | Error::TimedOut { .. } => Retry::Backoff,
            Error::Wire(_) | Error::Unexpected { .. } => Retry::Never,
            // Class 57: starting up or shutting down. The rest is roles, settings, limits.
            Error::Server { code, .. } if code.starts_with("57") => Retry::Backoff,
            Error::Server { .. } => Retry::Operator,
        }
    }

    /// Advice for the operator.
    pub fn hint(&self) -> &'static str {
        match self {
            Error::Io { .. } | Error::Closed { .. } | Error::TimedOut { .. } => {
                "check that the local PostgreSQL runs and that its socket directory is the configured one"
            }
            Error::Wire(error) => error.hint(),
            Error::Unexpected { .. } => "check that the socket belongs to PostgreSQL 15 or newer",
            // A rejected login, a missing privilege, or too many connections.
            Error::Server { code, .. }
                if code.starts_with("28") || matches!(code.as_str(), "42501" | "53300") =>
            {
                "check that role quorate exists with LOGIN and REPLICATION, that pg_hba.conf \
                 accepts the role locally, and that max_wal_senders is large enough"
            }
            Error::Server { code, .. } if code.starts_with("57") => {
                "try again when the local PostgreSQL accepts connections"
            }
            Error::Server { .. } => {
                "correct the cause that PostgreSQL names, then try again: its log file has the details"
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_rejected_login_points_to_the_role() {
        let blames_role = |code: &str| {
            let error = Error::Server { doing: "", code: code.to_owned(), message: String::new() };
            error.hint().contains("role")
        };
        assert_eq!(["28000", "42501", "53300"].map(blames_role), [true; 3]);
        assert_eq!(["54000", "58P01", "57P03"].map(blames_role), [false; 3]);
    }
}
