//! The errors of this crate, as consumers get them.

use quorate_core::streams::Gap;
use serde_json::json;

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
    #[error("the resume token is too old: {0}. Read without a token to begin again")]
    Expired(String),
    /// The stream of this name has lost changes.
    #[error(
        "stream {name} has a gap{}: {}. Run `quorate stream reset {name}`, then read without a \
         resume token to begin again",
        gap.confirmed.map(|at| format!(" after {at}")).unwrap_or_default(),
        gap.reason
    )]
    Gap { name: String, gap: Gap },
    /// The stream's state forbids the request.
    #[error("{0}")]
    Refused(String),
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
        Self::Unavailable(format!("cannot read from the writer's PostgreSQL: {error}"))
    }
}
