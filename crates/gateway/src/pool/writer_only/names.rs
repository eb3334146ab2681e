//! The names by which a query reaches code that only the writer may run. Pure.
//!
//! ```text
//!   VOLATILE function ◀── policy of a table ◀── view ◀── STABLE function ◀── operator
//! ```
//!
//! Everything on such a chain needs the writer. Schemas, case and argument types are ignored, and
//! texts are searched without a lexer, because strings may contain SQL. So a query may go to the
//! writer without need, but none goes to a replica by mistake.

use foldhash::{HashMap, HashSet};
use quorate_wire::sql::TIME_CONSTANTS;

use crate::limits::NAME_MAX;

/// Stands for all characters outside ASCII, whose bytes depend on the client's encoding.
const FOREIGN: u8 = 0x7f;

/// How a query can refer to a definition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Kind {
    /// A relation or a type: by its name, anywhere.
    Name,
    /// A function: by its name before `(`.
    Function,
    /// A function of a row: by `row.function`.
    Attribute,
    /// An operator: by its symbol.
    Operator,
    /// An operator with the symbol of a built-in one. Its types stand for it in texts.
    SharedOperator,
    /// A type other than a table's: by the type's OID in a Parse message.
    Parameter,
    /// A cast or an operator between built-in types, which any query may use.
    Everything,
}

/// What a definition runs.
#[derive(Debug, Clone, Copy)]
pub(super) enum Uses<'a> {
    /// Something that only the writer may run.
    Writer,
    /// The server's clock.
    Clock,
    /// The source of a function.
    Text(&'a [u8]),
    Other(Kind, &'a [u8]),
}

/// A row of `definitions.sql`.
pub(super) type Definition<'a> = (Kind, &'a [u8], Uses<'a>);

const TIME_KEYWORDS: [&[u8]; 5] =
    [b"current_date", b"current_time", b"current_timestamp", b"localtime", b"localtimestamp"];

/// The words that read the clock. `definitions.sql` lists the functions that do.
pub(super) fn clock_words() -> impl Iterator<Item = Definition<'static>> {
    TIME_CONSTANTS.into_iter().chain(TIME_KEYWORDS).map(|word| (Kind::Name, word, Uses::Clock))
}

/// Whether the values of a Bind message may have a word for the present time.
pub(crate) fn has_time_constant(values: &[u8]) -> bool {
    any_mention(values, |word, _| TIME_CONSTANTS.contains(&word))
}

type Key = (Kind, Box<[u8]>);

/// The names of one database that need the writer.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Names {
    /// The kinds of definitions of each name, as bits.
    words: HashMap<Box<[u8]>, u8>,
    operators: HashSet<Box<[u8]>>,
    has_checked_types: bool,
    is_everything: bool,
}

impl Kind {
    pub(super) fn parse(letter: &[u8]) -> Option<Self> {
        Some(match letter {
            b"n" => Self::Name,
            b"f" => Self::Function,
            b"a" => Self::Attribute,
            b"o" => Self::Operator,
            b"s" => Self::SharedOperator,
            b"p" => Self::Parameter,
            b"*" => Self::Everything,
            _ => return None,
        })
    }

    fn bit(self) -> u8 {
        1 << self as u8
    }
}

impl<'a> Uses<'a> {
    pub(super) fn parse(letter: &[u8], text: &'a [u8]) -> Option<Self> {
        match letter {
            b"!" => Some(Self::Writer),
            b"c" => Some(Self::Clock),
            b"t" => Some(Self::Text(text)),
            kind => Some(Self::Other(Kind::parse(kind)?, text)),
        }
    }
}

impl Names {
    /// For a database whose definitions are unknown.
    pub(super) fn everything() -> Self {
        Self { is_everything: true, ..Self::default() }
    }

    /// Follows the uses backwards from everything that only the writer may run.
    pub(super) fn of(definitions: &[Definition<'_>]) -> Self {
        let keys: Vec<Key> = definitions.iter().map(|(kind, name, _)| key(*kind, name)).collect();
        let mut users = HashMap::<Key, Vec<&Key>>::default();
        let (mut found, mut texts) = (Vec::new(), Vec::new());
        for (user, (_, _, uses)) in keys.iter().zip(definitions) {
            match *uses {
                Uses::Writer | Uses::Clock => found.push(user),
                Uses::Other(kind, name) => users.entry(key(kind, name)).or_default().push(user),
                Uses::Text(text) if hides_names(text) => found.push(user),
                Uses::Text(text) => {
                    texts.push((user, text));
                    any_mention(text, |word, kinds| {
                        let all = [Kind::Name, Kind::Function, Kind::Attribute].into_iter();
                        for kind in all.filter(|kind| kinds & kind.bit() != 0) {
                            users.entry((kind, word.into())).or_default().push(user);
                        }
                        false
                    });
                }
            }
        }
        let mut names = Self::default();
        while let Some(key @ (kind, name)) = found.pop() {
            found.extend(users.remove(key).into_iter().flatten());
            match kind {
                Kind::Name | Kind::Function | Kind::Attribute => {
                    *names.words.entry(name.clone()).or_default() |= kind.bit();
                }
                Kind::Operator if names.operators.insert(name.clone()) => {
                    let with_it = texts.iter().filter(|(_, text)| has(text, name));
                    found.extend(with_it.map(|(user, _)| *user));
                }
                Kind::Operator | Kind::SharedOperator => {}
                Kind::Parameter => names.has_checked_types = true,
                Kind::Everything => names.is_everything = true,
            }
        }
        names
    }

    /// Whether a parameter of some type may reach such code.
    pub(super) fn has_checked_types(&self) -> bool {
        self.has_checked_types
    }

    /// Whether a query may reach code that only the writer may run.
    pub(super) fn are_in(&self, sql: &[u8]) -> bool {
        let is_known = |word: &[u8], kinds| self.words.get(word).is_some_and(|of| of & kinds != 0);
        self.is_everything
            || self.operators.iter().any(|symbol| has(sql, symbol))
            || any_mention(sql, is_known)
    }
}

/// The form in which [`any_mention`] finds a name. Of a name with other characters than letters,
/// digits and `_`, only the longest word counts.
fn key(kind: Kind, name: &[u8]) -> Key {
    if !matches!(kind, Kind::Name | Kind::Function | Kind::Attribute) {
        return (kind, name.into());
    }
    match name.split(|byte| !is_in_word(*byte)).max_by_key(|word| word.len()) {
        Some(word) if word.len() == name.len() => (kind, word.to_ascii_lowercase().into()),
        Some(word @ [_, ..]) => (Kind::Name, word.to_ascii_lowercase().into()),
        _ if name.contains(&FOREIGN) => (Kind::Name, [FOREIGN].into()),
        // Such a name needs quotes.
        _ => (Kind::Operator, b"\""[..].into()),
    }
}

/// Whether a function's source may use names that it does not contain.
fn hides_names(source: &[u8]) -> bool {
    has(source, b"u&\"") || any_mention(source, |word, _| word == b"execute")
}

/// Whether `is_it` holds for a word of the text. It gets the word in lower case, and the bits of
/// the kinds of definitions that the word may mean there.
fn any_mention(text: &[u8], mut is_it: impl FnMut(&[u8], u8) -> bool) -> bool {
    if text.iter().any(|byte| *byte >= FOREIGN) && is_it(&[FOREIGN], Kind::Name.bit()) {
        return true;
    }
    let (mut rest, mut folded, mut has_comment) = (text, [0; NAME_MAX], false);
    while let Some(start) = rest.iter().position(|byte| is_in_word(*byte)) {
        let (before, from_word) = rest.split_at(start);
        let len = from_word.iter().take_while(|byte| is_in_word(**byte)).count();
        let folded = &mut folded[..len.min(NAME_MAX)];
        folded.copy_from_slice(&from_word[..folded.len()]);
        folded.make_ascii_lowercase();
        rest = &from_word[len..];
        has_comment |= has(before, b"--");
        // A comment may hide the dot before the word, or the parenthesis after it.
        let follows_comment = has(before, b"*/") || has_comment && before.contains(&b'\n');
        let next = rest.iter().find(|byte| **byte > b' ' && **byte != b'"');
        let is_attribute = follows_comment || before.contains(&b'.');
        let is_call = follows_comment
            || matches!(next, Some(b'(' | b'/' | b'-'))
            // `(value).function`
            || is_attribute && before.iter().any(|byte| matches!(byte, b')' | b']'));
        let attribute = if is_attribute { Kind::Attribute.bit() } else { 0 };
        let function = if is_call { Kind::Function.bit() } else { 0 };
        if is_it(folded, Kind::Name.bit() | attribute | function) {
            return true;
        }
    }
    false
}

fn is_in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}

fn has(text: &[u8], part: &[u8]) -> bool {
    text.windows(part.len().max(1)).any(|window| window.eq_ignore_ascii_case(part))
}

#[cfg(test)]
mod tests {
    use super::Kind::{Attribute, Everything, Function, Name, Operator};
    use super::*;

    const AUDIT: Uses<'_> = Uses::Other(Function, b"audit");

    #[test]
    fn a_query_needs_the_writer_if_a_name_in_it_leads_to_volatile_code() {
        let names = Names::of(&[
            (Function, b"audit", Uses::Writer),
            (Name, b"secrets", AUDIT),
            (Name, b"Top View", Uses::Other(Name, b"secrets")),
            (Name, b"\x7f\x7f", AUDIT),
            (Function, b"total", Uses::Text(b"SELECT count(*) FROM public.SECRETS")),
            (Attribute, b"total", Uses::Other(Function, b"total")),
            (Operator, b"<@>", Uses::Other(Function, b"total")),
            (Function, b"near", Uses::Text(b"SELECT a <@> b, near(a)")),
            (Function, b"dynamic", Uses::Text(b"BEGIN EXECUTE q; END")),
            (Function, b"harmless", Uses::Text(b"SELECT audit, harmless(1) FROM notes")),
            (Name, b"calm", Uses::Other(Function, b"harmless")),
        ]);
        for (sql, needs_writer) in [
            ("SELECT \"audit\" (1)", true),
            ("SELECT audit /* why */ (1)", true),
            ("SELECT (1).audit", true),
            ("SELECT audit, n.audit FROM notes n", false),
            ("TABLE Secrets", true),
            ("TABLE secrets_2", false),
            ("TABLE \"Top View\"", true),
            ("TABLE äö", true),
            ("SELECT crosstab('TABLE secrets')", true),
            ("SELECT n.total FROM notes n", true),
            ("SELECT n. -- why\n total FROM notes n", true),
            ("SELECT total FROM notes", false),
            ("SELECT 1 <@> 2", true),
            ("SELECT near(1)", true),
            ("SELECT dynamic()", true),
            ("SELECT harmless(1) FROM calm", false),
        ] {
            assert_eq!(names.are_in(sql.as_bytes()), needs_writer, "{sql}");
        }
    }

    #[test]
    fn a_volatile_cast_between_built_in_types_concerns_every_query() {
        let cast = (Everything, &b""[..], AUDIT);
        assert!(!Names::of(&[cast]).are_in(b"SELECT 1"));
        assert!(Names::of(&[cast, (Function, b"audit", Uses::Writer)]).are_in(b"SELECT 1"));
    }
}
