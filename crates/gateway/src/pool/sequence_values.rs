//! Whose sequence values a server connection has, and for how long its pool keeps it for that client.

use std::cell::{Cell, RefCell};

use foldhash::HashMap;

use crate::limits;

/// A client on one of the connections where it drew values. Only the latest of them has its last
/// values.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct SequenceUser {
    pub(crate) client: u32,
    /// When the client logged in: numbers of clients are used again.
    pub(crate) since: u64,
    /// On how many connections it drew values before.
    pub(crate) before: u32,
}

/// Whose sequence values a server session has.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Drawn {
    #[default]
    Nobody,
    /// This client's alone.
    By(SequenceUser),
    Several,
}

impl Drawn {
    /// The same after this client may have drawn values, too.
    pub(crate) fn with(self, client: SequenceUser) -> Self {
        if self.is_own(client) { Self::By(client) } else { Self::Several }
    }

    /// Whether the session has neither values of other clients nor outdated ones of this client.
    pub(crate) fn is_own(self, client: SequenceUser) -> bool {
        matches!(self, Self::Nobody) || self == Self::By(client)
    }
}

/// The clients that may use an idle connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Kept {
    #[default]
    Anybody,
    /// The client whose values it has; others only if there is no other connection.
    Spared,
    /// Only that client, until this time by the clock of the worker.
    Held(u64),
}

/// Whether clients ask for sequence values after transactions, by the fingerprint of the first
/// group.
#[derive(Default)]
pub(crate) struct Habits {
    known: RefCell<HashMap<u64, Habit>>,
    /// How often a connection was held, for any transaction, since a client last asked.
    unasked: Cell<u32>,
}

#[derive(Default)]
struct Habit {
    /// A client has asked after this transaction.
    asked: bool,
    /// How often none has asked since.
    unasked: u32,
}

impl Habits {
    /// For how many milliseconds the client may ask after a transaction, if that is expected.
    pub(crate) fn expect(&self, fingerprint: u64) -> Option<u64> {
        if self.unasked.get() >= limits::UNASKED_ALL_MAX {
            return None;
        }
        let mut known = self.known.borrow_mut();
        if known.len() >= limits::HABITS_MAX {
            known.retain(|_, habit| habit.asked && habit.unasked < limits::UNASKED_MAX);
        }
        if known.len() >= limits::HABITS_MAX {
            known.clear();
        }
        let habit = known.entry(fingerprint).or_default();
        if habit.unasked >= limits::UNASKED_MAX {
            return None;
        }
        habit.unasked += 1;
        self.unasked.set(self.unasked.get() + 1);
        Some(if habit.asked { limits::VALUES_HELD_LONG_MS } else { limits::VALUES_HELD_MS })
    }

    pub(crate) fn asked(&self, fingerprint: u64) {
        self.unasked.set(0);
        self.known.borrow_mut().insert(fingerprint, Habit { asked: true, unasked: 0 });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_held_at_first_and_while_clients_ask() {
        let (habits, held_long) = (Habits::default(), Some(limits::VALUES_HELD_LONG_MS));
        let expected = |text| (0..1000).map_while(|_| habits.expect(text)).count();
        assert_eq!(expected(1), limits::UNASKED_MAX as usize);
        assert!(habits.expect(2).is_some(), "each text for itself");
        for _ in 0..1000 {
            habits.asked(1);
            assert_eq!(habits.expect(1), held_long);
        }
        assert_eq!(expected(1), limits::UNASKED_MAX as usize - 1, "it does not come any more");
        habits.asked(1);
        for other in (3..).take(limits::HABITS_MAX) {
            if other % 100 == 0 {
                habits.asked(2);
            }
            assert!(habits.expect(other).is_some());
        }
        assert_eq!(habits.expect(1), held_long, "not forgotten with the others");
    }

    #[test]
    pub(crate) fn without_questions_no_connection_is_held_for_new_texts() {
        let habits = Habits::default();
        let expected = (0..5000).map_while(|text| habits.expect(text)).count();
        assert_eq!(expected, limits::UNASKED_ALL_MAX as usize);
        habits.asked(1);
        assert!(habits.expect(5000).is_some());
    }

    #[test]
    fn sequence_values_are_for_their_client_alone() {
        let [first, second] =
            [1, 2].map(|client| SequenceUser { client, ..SequenceUser::default() });
        let (clean, one) = (Drawn::Nobody, Drawn::Nobody.with(first));
        assert!(clean.is_own(first) && one.is_own(first) && !one.is_own(second));
        assert_eq!(one.with(first), one);
        // The second client may have drawn nothing.
        let both = one.with(second);
        assert_eq!((both, both.with(second)), (Drawn::Several, Drawn::Several));
        assert!(!Drawn::Several.is_own(second));
        let later = SequenceUser { before: 1, ..first };
        assert!(!one.is_own(later), "its last values are on another server");
    }
}
