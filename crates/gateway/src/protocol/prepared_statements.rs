//! Prepared statements, shared: one text with one list of parameter types is one statement, however
//! many clients prepared it, and has one name on every server.

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::VecDeque;
use std::collections::hash_map::Entry;
use std::hash::BuildHasher;
use std::rc::{Rc, Weak};

use foldhash::HashMap;
use foldhash::quality::RandomState;
use quorate_wire::sql::{self, Piece, Script, Span};

use crate::limits;

/// A statement as PostgreSQL prepares it.
#[derive(Debug)]
pub(crate) struct Statement {
    /// Its name on servers.
    pub(crate) name: Box<[u8]>,
    /// Its text without the terminating zero.
    pub(crate) text: Box<[u8]>,
    /// The rest of a Parse message: number and types of parameters.
    pub(crate) types: Box<[u8]>,
    /// A hash of the settings it is prepared under.
    pub(crate) of: u64,
    /// A server sent a notice when it prepared this statement.
    pub(crate) noisy: Cell<bool>,
    /// Some server has prepared it.
    pub(crate) proved: Cell<bool>,
    /// Counts the Parse messages after which no server may use its earlier plans.
    parses: Cell<u64>,
    /// The analysis of the statement's SQL text.
    pub(crate) script: Script,
    /// It has a constant such as `'now'`, which is computed when it is prepared. So it is not
    /// shared.
    pub(crate) of_its_moment: bool,
    /// PostgreSQL infers the type of some parameter: usually from a column, which may change.
    pub(crate) infers: bool,
}

impl Statement {
    /// Records a client's Parse. In PostgreSQL, that statement begins without plans. A kept one may have
    /// a generic plan, with the results of `IMMUTABLE` functions in it.
    pub(crate) fn outdate_plans(&self) {
        self.parses.update(|count| count + 1);
    }

    /// Bytes of a Parse message's body without the statement's name.
    pub(crate) fn parse_len(&self) -> usize {
        self.text.len() + 1 + self.types.len()
    }
}

/// The parameters and columns of a statement, as a server described them.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Described {
    /// Number and types of its parameters, as in a Parse message.
    pub(crate) parameters: Box<[u8]>,
    /// A hash of its columns: [`crate::protocol::row_description::mark`].
    pub(crate) columns: u64,
}

/// The type `unknown`: PostgreSQL infers the type, as if none were given.
const UNKNOWN: [u8; 4] = 705u32.to_be_bytes();

/// Whether a text has a parameter without a type among these.
fn infers(text: &[u8], types: &[u8]) -> bool {
    let (given, _) = types.get(2..).unwrap_or_default().as_chunks::<4>();
    let typed = given.iter().take_while(|of| **of != [0; 4] && **of != UNKNOWN).count();
    // A match inside of a string does no harm.
    text.split(|byte| *byte == b'$').skip(1).any(|behind| {
        let digits = behind.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let number = std::str::from_utf8(&behind[..digits]).unwrap_or_default();
        digits > 0 && number.parse::<usize>().is_ok_and(|n| n > typed)
    })
}

/// Whether a text has a constant that PostgreSQL computes when it prepares it: `'now'`, `'today'`
/// and so on.
fn has_time_constant(text: &[u8]) -> bool {
    let says = |text: &[u8]| sql::TIME_CONSTANTS.iter().any(|word| has_word(text, word));
    let is_said = |(piece, span): &(Piece, Span)| *piece == Piece::Literal && says(span.of(text));
    let statements = || sql::statements(text);
    says(text) && statements().is_none_or(|all| all.iter().flat_map(|s| &s.pieces).any(is_said))
}

/// Whether a text has this word in any case, with no letter before or after it.
fn has_word(text: &[u8], word: &[u8]) -> bool {
    text.windows(word.len()).enumerate().any(|(at, found)| {
        let (before, behind) = (at.checked_sub(1).map(|i| text[i]), text.get(at + word.len()));
        found.eq_ignore_ascii_case(word)
            && !before.is_some_and(|b| b.is_ascii_alphabetic())
            && !behind.is_some_and(u8::is_ascii_alphabetic)
    })
}

/// All statements of a thread.
#[derive(Default)]
pub(crate) struct Statements {
    by_hash: HashMap<u64, Weak<Statement>>,
    hasher: RandomState,
    made: u64,
    /// The number of entries when dead ones were last removed.
    alive: usize,
    /// Keeps the newest ones alive, because nothing else holds an unnamed statement for long.
    recent: VecDeque<Rc<Statement>>,
}

impl Statements {
    /// The statement of this text and these types. `of` is a hash of the settings it is prepared
    /// under, which may change its meaning.
    pub(crate) fn intern(
        &mut self,
        (text, types, of): (&[u8], &[u8], u64),
        options: &sql::Options<'_>,
    ) -> Rc<Statement> {
        let hash = self.hasher.hash_one((text, types, of, options.standard_strings));
        if let Some(found) = self.by_hash.get(&hash).and_then(Weak::upgrade)
            && *found.text == *text
            && *found.types == *types
            && found.of == of
            && !found.of_its_moment
        {
            return found;
        }
        self.made += 1;
        let statement = Rc::new(Statement {
            name: format!("quorate_{:x}", self.made).into_bytes().into(),
            text: text.into(),
            types: types.into(),
            of,
            proved: Cell::new(false),
            noisy: Cell::new(false),
            parses: Cell::new(0),
            script: sql::classify(text, options),
            of_its_moment: has_time_constant(text),
            infers: infers(text, types),
        });
        // On a collision the newer one is shared.
        match self.by_hash.entry(hash) {
            Entry::Occupied(mut entry) => drop(entry.insert(Rc::downgrade(&statement))),
            Entry::Vacant(entry) => drop(entry.insert(Rc::downgrade(&statement))),
        }
        if statement.parse_len() <= limits::SHARED_MAX && !statement.of_its_moment {
            self.recent.truncate(limits::RECENT_STATEMENTS - 1);
            self.recent.push_front(Rc::clone(&statement));
        }
        if self.by_hash.len() > 2 * self.alive.max(limits::STATEMENTS_SWEPT) {
            self.by_hash.retain(|_, s| s.strong_count() > 0);
            self.alive = self.by_hash.len();
        }
        statement
    }
}

/// The statements that a server has, the least recently used one first to go.
#[derive(Debug, Default)]
pub(crate) struct Prepared {
    /// By address of the statement.
    known: HashMap<*const Statement, Known>,
    /// Bytes of their texts.
    bytes: usize,
    clock: u64,
}

#[derive(Debug)]
struct Known {
    statement: Rc<Statement>,
    /// When it was used last.
    used: u64,
    state: State,
    /// When it was made, by the same clock.
    made: u64,
    /// The statement's `parses` at that time.
    parses: u64,
    /// The server's description of it.
    description: Option<Rc<Described>>,
}

impl Known {
    fn state(&self) -> State {
        match self.state {
            State::There if self.parses != self.statement.parses.get() => State::Doubted,
            state => state,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// The server has it.
    There,
    /// The server has it, but it may be out of date.
    Doubted,
    /// The server may have it: the request that would have prepared or closed it was not carried
    /// out.
    Perhaps,
}

impl Prepared {
    /// Notes a use; returns whether the server has the statement.
    pub(crate) fn touch(&mut self, statement: &Rc<Statement>) -> bool {
        self.uses(statement).is_some()
    }

    /// Notes a use; returns when the statement was prepared, if the server has it.
    pub(crate) fn uses(&mut self, statement: &Rc<Statement>) -> Option<u64> {
        self.clock += 1;
        let known = self.known.get_mut(&Rc::as_ptr(statement))?;
        known.used = self.clock;
        (known.state != State::Perhaps).then_some(known.made)
    }

    /// The present time of the clock: whatever is prepared from now on gets a later one.
    pub(crate) fn now(&self) -> u64 {
        self.clock
    }

    /// Notes a use and returns true, if the server surely has a statement that is up to date.
    pub(crate) fn is_there(&mut self, statement: &Rc<Statement>) -> bool {
        let known = self.known.get_mut(&Rc::as_ptr(statement));
        let Some(known) = known.filter(|known| known.state() == State::There) else { return false };
        self.clock += 1;
        known.used = self.clock;
        true
    }

    /// When the statement was last prepared, to recognize later answers about it.
    pub(crate) fn made(&self, statement: &Rc<Statement>) -> u64 {
        self.known.get(&Rc::as_ptr(statement)).map_or(0, |known| known.made)
    }

    /// Notes the server's description of the statement that was prepared at this time.
    pub(crate) fn set_description(
        &mut self,
        statement: &Rc<Statement>,
        made: u64,
        description: &Rc<Described>,
    ) {
        let known = self.known.get_mut(&Rc::as_ptr(statement));
        if let Some(known) = known.filter(|known| known.made == made) {
            known.description = Some(Rc::clone(description));
        }
    }

    /// The server's description of the statement, if it has sent one.
    pub(crate) fn description(&self, statement: &Rc<Statement>) -> Option<&Rc<Described>> {
        let known = self.known.get(&Rc::as_ptr(statement));
        known.filter(|known| known.state != State::Perhaps)?.description.as_ref()
    }

    /// Marks a statement as possibly out of date: its next Parse prepares it anew.
    pub(crate) fn doubt(&mut self, statement: &Rc<Statement>) {
        if let Some(known) = self.known.get_mut(&Rc::as_ptr(statement))
            && known.state == State::There
        {
            known.state = State::Doubted;
        }
    }

    /// Whether what the server has may be out of date.
    pub(crate) fn is_doubted(&self, statement: &Rc<Statement>) -> bool {
        let known = self.known.get(&Rc::as_ptr(statement));
        known.is_some_and(|known| known.state() == State::Doubted)
    }

    /// Whether its name has to be closed before it is prepared.
    pub(crate) fn may_be_there(&self, statement: &Rc<Statement>) -> bool {
        self.known.contains_key(&Rc::as_ptr(statement))
    }

    /// Notes that the server was asked to prepare a statement.
    pub(crate) fn insert(&mut self, statement: &Rc<Statement>) {
        self.set(statement, State::There);
    }

    /// Notes that the server may or may not have a statement.
    pub(crate) fn perhaps(&mut self, statement: &Rc<Statement>) {
        self.set(statement, State::Perhaps);
    }

    fn set(&mut self, statement: &Rc<Statement>, state: State) {
        self.clock += 1;
        let (used, made) = (self.clock, self.clock);
        let parses = statement.parses.get();
        let known =
            Known { statement: Rc::clone(statement), used, made, state, parses, description: None };
        if self.known.insert(Rc::as_ptr(statement), known).is_none() {
            self.bytes += statement.parse_len();
        }
    }

    /// Notes that the server may forget any of its statements.
    pub(crate) fn doubt_all(&mut self) {
        self.known.values_mut().for_each(|known| known.state = State::Perhaps);
    }

    /// Notes that the server has no statements any more.
    pub(crate) fn clear(&mut self) {
        self.known.clear();
        self.bytes = 0;
    }

    /// Takes out what is beyond `max` statements or `bytes_max` bytes of text: a quarter at once,
    /// so that the search for the oldest is paid rarely.
    pub(crate) fn evict(&mut self, max: usize, bytes_max: usize) -> Vec<Rc<Statement>> {
        if self.known.len() <= max && self.bytes <= bytes_max {
            return Vec::new();
        }
        let age_and_len = |known: &Known| (known.used, known.statement.parse_len());
        let mut all: Vec<(u64, usize)> = self.known.values().map(age_and_len).collect();
        all.sort_unstable_by_key(|(used, _)| Reverse(*used));
        let mut left = bytes_max - bytes_max / 4;
        let fits = |(_, len): &&(u64, usize)| {
            let fits = *len <= left;
            left = left.saturating_sub(*len);
            fits
        };
        // The newest is about to be used.
        let keep = all.iter().take(max - max / 4).take_while(fits).count().max(1);
        let Some(&(newest_out, _)) = all.get(keep) else { return Vec::new() };
        let old = self.known.extract_if(|_, known| known.used <= newest_out);
        let old: Vec<_> = old.map(|(_, known)| known.statement).collect();
        self.bytes -= old.iter().map(|s| s.parse_len()).sum::<usize>();
        old
    }

    /// How many there are.
    pub(crate) fn len(&self) -> usize {
        self.known.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Statement {
        pub(crate) fn of_text(text: &str) -> Rc<Self> {
            Statements::default().intern((text.as_bytes(), &[0, 0], 0), &options())
        }
    }

    fn options() -> sql::Options<'static> {
        sql::Options { standard_strings: true, functions: &sql::NoFunctions, whole: true }
    }

    #[test]
    fn equal_texts_with_equal_types_are_one_statement() {
        let mut statements = Statements::default();
        let a = statements.intern((b"SELECT 1", &[0, 0], 0), &options());
        let b = statements.intern((b"SELECT 1", &[0, 0], 0), &options());
        let c = statements.intern((b"SELECT 1", &[0, 1, 0, 0, 0, 23], 0), &options());
        assert!(Rc::ptr_eq(&a, &b) && !Rc::ptr_eq(&a, &c));
        assert_ne!(a.name, c.name);
        let name = a.name.clone();
        drop((a, b));
        statements.recent.clear();
        let again = statements.intern((b"SELECT 1", &[0, 0], 0), &options());
        assert_ne!(again.name, name, "a name is never used for two texts");
    }

    #[test]
    fn the_least_recently_used_go() {
        let mut statements = Statements::default();
        let mut prepared = Prepared::default();
        let all: Vec<_> = (0..9)
            .map(|i| statements.intern((format!("SELECT {i}").as_bytes(), &[0, 0], 0), &options()))
            .collect();
        for s in &all[..8] {
            prepared.insert(s);
        }
        assert!(prepared.evict(8, usize::MAX).is_empty());
        assert!(prepared.touch(&all[0]));
        prepared.insert(&all[8]);
        let mut gone: Vec<_> =
            prepared.evict(8, usize::MAX).iter().map(|s| s.text.clone()).collect();
        gone.sort();
        let texts: Vec<&[u8]> = gone.iter().map(|t| &t[..]).collect();
        assert_eq!(texts, [&b"SELECT 1"[..], b"SELECT 2", b"SELECT 3"]);
        assert_eq!(prepared.len(), 6);
        assert!(!prepared.touch(&all[1]) && prepared.touch(&all[8]));
    }

    #[test]
    fn long_statements_go_before_there_are_many() {
        let mut statements = Statements::default();
        let mut prepared = Prepared::default();
        let text = |i| format!("SELECT {i} /*{}*/", "x".repeat(100));
        let mut made = |i| statements.intern((text(i).as_bytes(), &[0, 0], 0), &options());
        let all: Vec<_> = (0..8).map(&mut made).collect();
        let len = all[0].parse_len();
        for s in &all {
            prepared.insert(s);
            assert!(prepared.evict(500, 8 * len).is_empty());
        }
        assert!(prepared.touch(&all[0]));
        prepared.insert(&made(8));
        let gone = prepared.evict(500, 8 * len);
        assert_eq!((gone.len(), prepared.len()), (3, 6));
        assert!(prepared.touch(&all[0]) && !prepared.touch(&all[1]));
        // A statement longer than the limit for all is kept, because a client is about to use it.
        prepared.insert(&made(9));
        assert_eq!((prepared.evict(500, len / 2).len(), prepared.len()), (6, 1));
        prepared.clear();
        all.iter().for_each(|s| prepared.insert(s));
        assert!(prepared.evict(500, 8 * len).is_empty(), "what is gone does not count");
    }
}
