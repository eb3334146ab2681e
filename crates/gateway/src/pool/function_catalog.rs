//! The gateway's cache of a database's functions, read from the system catalogs.
//!
//! A read of changes clears no flag such as `suspect`, and removes no dropped function. Only a read of
//! all code does.

use std::rc::Rc;

use foldhash::{HashMap, HashSet};
use quorate_wire::sql::{Functions, Knowledge};

use crate::limits;
use crate::pool::catalog_queries::Found;
use crate::pool::server::Answer;
use crate::transaction::HiddenCode;
use crate::transaction::function_settings::Makes;

/// Functions outside `pg_catalog`, by name, and what else in the database runs code.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Catalog {
    functions: HashMap<Box<[u8]>, Knowledge>,
    /// Views, and tables with policies, that call a built-in function which writes.
    relations: HashSet<Box<[u8]>>,
    /// The sequences at the last scan of all tables. Later catalogs share them.
    old_sequences: Rc<HashSet<Box<[u8]>>>,
    new_sequences: HashSet<Box<[u8]>>,
    /// Some function may leave state in the session. So may functions that call it, and writes to
    /// tables whose triggers do.
    pub(crate) suspect: bool,
    /// The same for a default value.
    pub(crate) suspect_defaults: bool,
    /// The same for a view.
    pub(crate) suspect_views: bool,
    /// Custom settings that functions change.
    pub(crate) settings: Vec<Box<[u8]>>,
    /// Some code may change settings with unknown names.
    pub(crate) makes_others: bool,
    /// Some function may suppress warnings for its client.
    pub(crate) hides_warnings: bool,
    /// Some function may lower `synchronous_commit`.
    pub(crate) lowers_commits: bool,
    /// Functions whose source calls `nextval` or `setval`.
    sequence_users: HashSet<Box<[u8]>>,
    /// Some `STABLE` or `IMMUTABLE` function has a body, and so can call a function that writes.
    pub(crate) has_stable_code: bool,
    /// Functions that change settings with unknown names for longer than their transaction.
    pub(crate) makers: Vec<Box<[u8]>>,
    /// A statement that looks like a read may write: a volatile function is behind a view, an
    /// operator, a cast, a domain's check, a policy, an aggregate or `row.function`.
    pub(crate) hidden_writes: bool,
    /// Writes may go to another database, by foreign tables or Citus, whose commits are unknown here.
    pub(crate) foreign_tables: bool,
    /// Functions, default values or views use `currval` or `lastval`.
    pub(crate) recalls: bool,
    /// Some sequence has a `CACHE` above 1. A connection that forgets its sequence values then
    /// loses those that it got in advance.
    pub(crate) gives_ahead: bool,
    /// A hash of all columns and their types. When it changes, statements may take and return
    /// something else.
    columns: Box<[u8]>,
    /// Whether it was read from the database.
    pub(crate) known: bool,
}

impl Catalog {
    /// A copy with only the facts about tables and sequences.
    pub(crate) fn without_code(&self) -> Self {
        Self {
            old_sequences: Rc::clone(&self.old_sequences),
            new_sequences: self.new_sequences.clone(),
            suspect_defaults: self.suspect_defaults,
            makes_others: self.suspect_defaults,
            recalls: self.recalls,
            gives_ahead: self.gives_ahead,
            columns: self.columns.clone(),
            known: self.known,
            ..Self::default()
        }
    }

    /// Adds the answer to `CHANGES`.
    pub(crate) fn learn_changes(&mut self, changes: &Answer) {
        let found = |what: Found| what.is_in(changes);
        self.suspect_defaults |= found(Found::SuspectDefaults);
        self.suspect_views |= found(Found::SuspectViews);
        // The settings that these change were not read.
        self.makes_others |= found(Found::SuspectDefaults) || found(Found::SuspectViews);
        self.recalls |= found(Found::Recalls);
        self.gives_ahead |= found(Found::GivesAhead);
        self.foreign_tables = found(Found::ForeignTables);
    }

    /// Adds the answer to `FUNCTIONS`.
    pub(crate) fn learn_functions(&mut self, answer: &Answer) {
        for row in 0..answer.rows.len() {
            let Some(name) = answer.column(row, 0) else { continue };
            let is = |column| answer.column(row, column) == Some(b"t");
            let (volatile, suspect) = (is(1), is(2));
            self.suspect |= suspect;
            self.hides_warnings |= is(4);
            self.recalls |= is(5);
            self.lowers_commits |= is(6);
            if is(7) {
                self.sequence_users.insert(name.into());
            }
            self.has_stable_code |= is(8);
            self.learn_makes(name, answer.column(row, 3).unwrap_or_default());
            let knowledge = if volatile { Knowledge::Volatile } else { Knowledge::Stable };
            self.functions.insert(name.into(), knowledge);
        }
        if self.suspect {
            // Any function may call the suspect one.
            self.suspect_views = true;
            self.functions.values_mut().for_each(|knowledge| *knowledge = Knowledge::Suspect);
        }
    }

    /// Takes the answer to `RELATIONS`.
    pub(crate) fn learn_relations(&mut self, answer: &Answer) {
        self.relations = names(answer).collect();
    }

    /// Adds the answer to `SEQUENCES`.
    pub(crate) fn learn_sequences(&mut self, answer: &Answer) {
        self.new_sequences.extend(names(answer));
    }

    /// Ends a scan of all tables with the answer to `COLUMNS`.
    pub(crate) fn end_scan(&mut self, columns: &Answer) {
        self.old_sequences = Rc::new(std::mem::take(&mut self.new_sequences));
        self.columns = columns.column(0, 0).unwrap_or_default().into();
        self.known = true;
    }

    /// Records the settings that a function changes.
    fn learn_makes(&mut self, name: &[u8], code: &[u8]) {
        let mut makes = Makes::default();
        makes.read(code);
        if makes.others && makes.lasting && !self.makers.iter().any(|maker| **maker == *name) {
            self.makers.push(name.into());
        }
        self.makes_others |= makes.others;
        self.lowers_commits |= makes.others;
        self.settings.extend(makes.names);
        self.settings.sort_unstable();
        self.settings.dedup();
        if self.settings.len() > limits::SETTINGS_IN_CODE_MAX {
            self.settings.truncate(limits::SETTINGS_IN_CODE_MAX);
            self.makes_others = true;
        }
    }

    /// Where code may leave session state without being named.
    pub(crate) fn hidden_code(&self) -> HiddenCode {
        HiddenCode {
            in_reads: self.suspect_views,
            in_writes: self.suspect || self.suspect_defaults,
        }
    }
}

impl Functions for Catalog {
    fn knowledge(&self, name: &[u8]) -> Knowledge {
        self.functions.get(name).copied().unwrap_or(Knowledge::Unknown)
    }

    fn uses_sequence(&self, name: &[u8]) -> bool {
        self.sequence_users.contains(name)
    }

    fn are_behind(&self, name: &[u8]) -> bool {
        self.relations.contains(name)
    }

    fn are_behind_some(&self) -> bool {
        !self.relations.is_empty()
    }

    fn is_sequence(&self, name: &[u8]) -> bool {
        self.old_sequences.contains(name) || self.new_sequences.contains(name)
    }
}

fn names(answer: &Answer) -> impl Iterator<Item = Box<[u8]>> {
    (0..answer.rows.len()).filter_map(|row| answer.column(row, 0)).map(Box::from)
}
