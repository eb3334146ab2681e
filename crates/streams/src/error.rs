//! The errors of this crate, as consumers get them.

use quorate_core::streams::Gap;
use serde_json::json;

/// The SQLSTATEs of an invalid byte sequence, and of a character without an equivalent.
const ENCODING_ERRORS: [&str; 2] = ["22021", "22P05"];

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
    /// PostgreSQL cannot convert a value. Its own message is left out, because it quotes the bytes.
    #[error(
        "a row has text that PostgreSQL cannot convert to UTF-8, and its log file has the details. \
         Correct the row, then run `quorate stream reset`"
    )]
    Unreadable,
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
            Self::Unavailable(_) => (503, "unavailable"),
        }
    }

    /// The error as the body of a response, or as its last line.
    pub fn line(&self) -> String {
        let retry = matches!(self, Self::Unavailable(_));
        let mut fields =
            json!({ "code": self.code().1, "error": self.to_string(), "retry": retry });
        if let Self::Gap { gap, .. } = self {
            fields["gap"] = json!(gap);
        }
        format!("{{\"op\":\"error\",{}\n", &fields.to_string()[1..])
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

impl From<quorate_copy::Error> for Error {
    fn from(error: quorate_copy::Error) -> Self {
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
            error => {
                Self::Unavailable(format!("cannot read from the writer's PostgreSQL: {error}"))
            }
        }
    }
}
