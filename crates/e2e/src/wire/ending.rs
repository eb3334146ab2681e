//! Answers that end with their connection, as after a `FATAL` error.

use std::fmt;
use std::io::ErrorKind;

use anyhow::{Result, bail};

use super::Answer;

/// The part of an answer that had arrived when reading failed, as the context of that error.
#[derive(Debug)]
pub(super) struct Unfinished(pub(super) Answer);

impl fmt::Display for Unfinished {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "after {}", self.0)
    }
}

/// Whether a request has failed because the server stayed silent.
pub fn is_timeout(error: &anyhow::Error) -> bool {
    let kind = error.downcast_ref::<std::io::Error>().map(std::io::Error::kind);
    matches!(kind, Some(ErrorKind::WouldBlock | ErrorKind::TimedOut))
}

/// The answer to a failed request, if the server has reported an error and closed the connection.
pub fn last_answer(error: &anyhow::Error) -> Option<Answer> {
    let Unfinished(answer) = error.downcast_ref::<Unfinished>()?;
    (answer.error().is_some() && !is_timeout(error)).then(|| answer.clone())
}

/// An answer, whether or not its error has ended the connection.
pub fn even_if_fatal(result: Result<Answer>) -> Result<Answer> {
    result.or_else(|error| last_answer(&error).ok_or(error))
}

/// An answer whose error must have ended the connection.
pub fn fatal(result: Result<Answer>) -> Result<Answer> {
    if let Ok(answer) = &result {
        bail!("the connection stays open after {answer}");
    }
    even_if_fatal(result)
}
