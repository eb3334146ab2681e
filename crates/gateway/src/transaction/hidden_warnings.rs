//! Guesses whether a session gets no warnings, for writers of releases before 0.5.0.
//!
//! Such a writer's gate learns only from the client's warning that a commit has stopped waiting for
//! standbys. Later releases read PostgreSQL's log, and the guess has no effect.

use quorate_wire::sql::{Script, Verb};

use crate::transaction::statements::contains;

/// The setting.
pub(crate) const NAME: &[u8] = b"client_min_messages";

/// Whether this value of the setting hides warnings.
pub(crate) fn hides(value: &[u8]) -> bool {
    value.eq_ignore_ascii_case(b"error")
}

/// Whether a text may hide warnings, at least for its transaction. `by_itself`: the connection
/// began without warnings, so that a RESET hides them.
pub(crate) fn may_hide(script: &Script, sql: &[u8], by_itself: bool) -> bool {
    let sets = matches!(script.first, Verb::Set(_) | Verb::Reset(_) | Verb::Do)
        || script.statements > 1
        || script.configures;
    let says = || contains(sql, NAME) && (script.configures || contains(sql, b"error"));
    sets && (by_itself || says())
}
