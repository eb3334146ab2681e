//! Statements of Quorate that PostgreSQL keeps rejecting, for `quorate status`.
//!
//! A single failure is normal while a server changes its role, and whoever retries would hide a
//! lasting one.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use crate::base::limits::{FAILURE_CHARS_MAX, FAILURE_LASTS, FAILURE_SHOWN, FAILURES_MAX};

/// The last error of each action. Clones share them.
#[derive(Debug, Clone, Default)]
pub(super) struct Failures(Arc<Mutex<BTreeMap<&'static str, Failure>>>);

#[derive(Debug)]
struct Failure {
    message: String,
    first: Instant,
    last: Instant,
}

impl Failures {
    /// Notes the outcome of an action: PostgreSQL's error message, or `None`.
    pub(super) fn note(&self, action: &'static str, message: Option<&str>, now: Instant) {
        let mut all = self.recent(now);
        let before = all.remove(action);
        if let Some(message) = message {
            let printable = message.chars().map(|c| if c.is_control() { ' ' } else { c });
            let message = printable.take(FAILURE_CHARS_MAX).collect();
            let first = before.map_or(now, |failure| failure.first);
            all.insert(action, Failure { message, first, last: now });
        }
    }

    /// One sentence for each action that keeps failing.
    pub(super) fn lasting(&self, now: Instant) -> Vec<String> {
        let all = self.recent(now);
        let lasting =
            all.iter().filter(|(_, failure)| failure.last - failure.first >= FAILURE_LASTS);
        let sentences = lasting.map(|(action, f)| format!("failed to {action}: {}", f.message));
        sentences.take(FAILURES_MAX).collect()
    }

    fn recent(&self, now: Instant) -> MutexGuard<'_, BTreeMap<&'static str, Failure>> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, failure| now.duration_since(failure.last) < FAILURE_SHOWN);
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_shown_while_it_repeats() {
        let (failures, begun) = (Failures::default(), Instant::now());
        let later = begun + FAILURE_LASTS;
        for action in ["read", "write"] {
            failures.note(action, Some("no"), begun);
        }
        assert!(failures.lasting(later).is_empty(), "once is no trouble");
        for action in ["read", "write"] {
            failures.note(action, Some("no\nway"), later);
        }
        failures.note("read", None, later);
        assert_eq!(failures.lasting(later), ["failed to write: no way"]);
        assert!(failures.lasting(later + FAILURE_SHOWN).is_empty());
    }
}
