//! The errors of this crate, as consumers get them.

use quorate_core::streams::Gap;
use serde_json::json;

/// The SQLSTATEs of an invalid byte sequence, and of a character without an equivalent.
const ENCODING_ERRORS: [&str; 2] = ["22021", "22P05"];

/// The SQLSTATE with which `pgoutput` reports a publication that did not exist at a change.
const UNDEFINED_OBJECT: &str = "42704";
/// The SQLSTATEs that depend only on a row: the class of data exceptions, and a limit of size.
const ROW_ERRORS: [&str; 2] = ["22", "54000"];
/// The classes that pass by themselves: connection, rollback, resources, locks, and intervention.
const PASSING_ERRORS: [&str; 5] = ["08", "40", "53", "55", "57"];

/// Why a request or a connection has ended. Each text has its remedy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// There is no stream of this name.
    #[error("there is no stream {0}: see `quorate stream list`")]
    Unknown(String),
    /// The access token does not open the stream of this name.
    #[error(
        "the request lacks the present access token of stream {0}: send it as `Authorization: \
         Bearer TOKEN`. `quorate stream rotate {0}` makes a new one"
    )]
    Unauthorized(String),
    /// The request or its resume token is wrong.
    #[error("{0}")]
    Invalid(String),
    /// The changes after a resume token are gone, for this reason.
    #[error(
        "the resume token is too old: {0}. To begin again, read without a token, or into a new file"
    )]
    Expired(String),
    /// The stream of this name has lost changes.
    #[error(
        "stream {name} has a gap{}: {}. Run `quorate stream reset {name}`, then read without a \
         resume token, or into a new file",
        gap.confirmed.map(|at| format!(" after {at}")).unwrap_or_default(),
        gap.reason
    )]
    Gap { name: String, gap: Gap },
    /// The stream's state forbids the request.
    #[error("{0}")]
    Refused(String),
    /// A value is invalid, or cannot be converted. PostgreSQL's message is left out, because it quotes the bytes.
    #[error(
        "a row has text that is no valid UTF-8, or that PostgreSQL cannot convert to it, as its log \
         file then shows. Correct the row, then run `quorate stream reset`"
    )]
    Unreadable,
    /// PostgreSQL has failed with this SQLSTATE, and will again until someone removes the cause. Its
    /// own message is left out, because it may quote a row.
    #[error(
        "PostgreSQL cannot read the stream's rows (SQLSTATE {0}), and its log file has the details. \
         Remove the cause and try again. If it cannot be removed, run `quorate stream reset`"
    )]
    Stuck(String),
    /// Another attempt may work.
    #[error("{0}")]
    Unavailable(String),
}

impl Error {
    /// The HTTP status, and the word by which programs tell errors apart.
    pub fn code(&self) -> (u16, &'static str) {
        match self {
            Self::Invalid(_) => (400, "invalid"),
            Self::Unauthorized(_) => (401, "unauthorized"),
            Self::Unknown(_) => (404, "unknown"),
            Self::Refused(_) => (409, "refused"),
            Self::Unreadable => (409, "unreadable"),
            Self::Expired(_) => (410, "expired"),
            Self::Gap { .. } => (410, "gap"),
            Self::Stuck(_) | Self::Unavailable(_) => (503, "unavailable"),
        }
    }

    /// The error as the body of a response, or as its last line.
    pub fn line(&self) -> String {
        let retry = matches!(self, Self::Stuck(_) | Self::Unavailable(_));
        let mut fields =
            json!({ "code": self.code().1, "error": self.to_string(), "retry": retry });
        if let Self::Gap { gap, .. } = self {
            fields["gap"] = json!(gap);
        }
        format!("{{\"op\":\"error\",{}\n", &fields.to_string()[1..])
    }

    /// The reason of a gap, if decoding has ended with this error. Decoding sees the catalogs as they
    /// were at each change, so no repair would reach it.
    pub(crate) fn gap_reason(&self) -> Option<String> {
        match self {
            Self::Stuck(code) if code == UNDEFINED_OBJECT => Some(
                "its tables were changed while its publication did not exist, as during `pg_restore \
                 --clean`"
                    .to_owned(),
            ),
            Self::Stuck(code) if ROW_ERRORS.iter().any(|class| code.starts_with(class)) => {
                Some(format!(
                    "PostgreSQL cannot decode a change, because the row is too large or the \
                     stream's condition fails on it (SQLSTATE {code})"
                ))
            }
            _ => None,
        }
    }

    /// The end of a writer's term, or the time before the next one.
    pub fn no_writer() -> Self {
        Self::Unavailable("the writer is changing, or there is none: try again".to_owned())
    }

    /// A failure that may pass.
    pub fn failed(error: impl std::fmt::Display) -> Self {
        Self::Unavailable(error.to_string())
    }
}

impl From<quorate_sql::Error> for Error {
    fn from(error: quorate_sql::Error) -> Self {
        Self::failed(error)
    }
}

impl From<quorate_logical::Error> for Error {
    fn from(error: quorate_logical::Error) -> Self {
        match error {
            quorate_logical::Error::Server { code, .. }
                if ENCODING_ERRORS.contains(&code.as_str()) =>
            {
                Self::Unreadable
            }
            quorate_logical::Error::Server { code, .. }
                if !PASSING_ERRORS.iter().any(|class| code.starts_with(class)) =>
            {
                Self::Stuck(code)
            }
            error => {
                Self::Unavailable(format!("cannot read from the writer's PostgreSQL: {error}"))
            }
        }
    }
}
