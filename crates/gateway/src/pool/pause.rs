//! `PAUSE` and `RESUME` of the console, which hold and release the transactions of a database.

use std::collections::BTreeSet;

/// Which databases are paused on a thread, including those without an account yet.
#[derive(Debug, Default)]
pub(crate) struct Paused {
    all: bool,
    /// Databases for which the opposite holds.
    but: BTreeSet<Box<str>>,
}

impl Paused {
    /// PAUSE or RESUME, of one database or of all.
    pub(crate) fn set(&mut self, database: Option<&str>, paused: bool) {
        match database {
            None => *self = Self { all: paused, but: BTreeSet::new() },
            Some(name) if paused == self.all => {
                self.but.remove(name);
            }
            Some(name) => {
                self.but.insert(name.into());
            }
        }
    }

    /// Whether any database is paused.
    pub(crate) fn holds_any(&self) -> bool {
        self.all || !self.but.is_empty()
    }

    pub(crate) fn holds(&self, database: &str) -> bool {
        self.all != self.but.contains(database)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_command_counts() {
        let mut paused = Paused::default();
        let now = |paused: &Paused| (paused.holds("a"), paused.holds("b"));
        paused.set(Some("a"), true);
        assert_eq!(now(&paused), (true, false));
        paused.set(None, true);
        assert_eq!(now(&paused), (true, true));
        paused.set(Some("a"), false);
        assert_eq!(now(&paused), (false, true));
        paused.set(Some("a"), true);
        assert_eq!(now(&paused), (true, true));
        paused.set(Some("b"), false);
        paused.set(None, false);
        assert_eq!(now(&paused), (false, false));
    }
}
