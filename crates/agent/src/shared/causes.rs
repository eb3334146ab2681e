//! Errors with their causes, as text.

use quorate_postgres::Error;

/// An error with all its causes.
pub(crate) fn causes(error: &dyn std::error::Error) -> String {
    let all = std::iter::successors(Some(error), |error| error.source());
    all.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

/// An error with its innermost cause, in one line.
pub(crate) fn describe(error: &Error) -> String {
    let causes = std::iter::successors(std::error::Error::source(error), |it| it.source());
    let cause = causes.last().map(|cause| format!(": {cause}")).unwrap_or_default();
    format!("{error}{}", cause.lines().next().unwrap_or_default())
}
