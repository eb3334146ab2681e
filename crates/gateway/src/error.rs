//! Errors of the gateway.

use std::io;

use quorate_wire::Retry;
use quorate_wire::backend::Report;

/// A failure around a session. Rejected logins and fenced sessions are values, not errors.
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
    /// The other side does not speak the protocol.
    #[error("{doing}")]
    Wire {
        /// The operation that failed.
        doing: &'static str,
        /// The protocol violation.
        source: quorate_wire::Error,
    },
    /// The other side took too long.
    #[error("timed out while {doing}")]
    TimedOut {
        /// The operation that timed out.
        doing: &'static str,
    },
}

impl Error {
    pub(crate) fn io(doing: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| Error::Io { doing, source }
    }

    pub(crate) fn wire(doing: &'static str) -> impl FnOnce(quorate_wire::Error) -> Self {
        move |source| Error::Wire { doing, source }
    }

    /// When the client may try again.
    pub fn retry(&self) -> Retry {
        match self {
            Error::Io { .. } | Error::TimedOut { .. } => Retry::Backoff,
            Error::Wire { .. } => Retry::Never,
        }
    }

    /// Advice for the operator.
    pub fn hint(&self) -> &'static str {
        match self {
            Error::Io { .. } => {
                "check the network to the client, and check that the local PostgreSQL runs"
            }
            Error::TimedOut { .. } => "check the network to the client, and the client's load",
            Error::Wire { source, .. } => source.hint(),
        }
    }
}

/// The same with severity FATAL: the connection ends with it.
pub(crate) fn fatal(report: Report) -> Report {
    Report { severity: quorate_wire::backend::Severity::Fatal, ..report }
}
