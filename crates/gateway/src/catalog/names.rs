//! The names in a text, and the definitions that they may mean.
//!
//! Schemas, case and argument types are ignored. So a text may seem to reach more than it does, but
//! never less.

use std::borrow::Cow;
use std::hash::BuildHasher;

use foldhash::quality::FixedState;
use quorate_wire::sql::{Piece, Statement, TIME_CONSTANTS, statements};

use crate::limits::NAME_MAX;

/// Stands for all characters outside ASCII, whose bytes depend on the client's encoding.
pub(super) const FOREIGN: u8 = 0x7f;

/// A name, or a use of an object, as a hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Node(pub(super) u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Kind {
    /// The name of a relation or a type, anywhere.
    Name,
    /// The same after `INSERT`, `TRUNCATE` and the like.
    Written,
    /// A name before `(`.
    Call,
    /// `row.function`.
    Attribute,
    /// The symbol of an operator that PostgreSQL does not have itself.
    Operator,
    /// The exact name of a function, or of a sequence.
    Function,
    Sequence,
    /// An object by its OID: read or called, written, or as the source of a default value.
    Read,
    Write,
    Default,
    /// The strings in the source of the function with this OID.
    Strings,
    /// These have no name: any query, any DDL, any login, a write to any relation, and any function
    /// with a source.
    AnyQuery,
    AnyDdl,
    AnyLogin,
    AnyRelation,
    AnyFunction,
    /// Nor do these, which only show that a database has such an object.
    ForeignTable,
    CachedSequence,
    StableCode,
}

impl Kind {
    pub(super) fn node(self) -> Node {
        self.of(b"")
    }

    pub(super) fn of(self, word: &[u8]) -> Node {
        Node(FixedState::default().hash_one((self, word)))
    }

    /// For a whole name in any encoding.
    pub(super) fn of_exact(self, name: &[u8]) -> Node {
        if name.iter().all(|byte| *byte < FOREIGN) {
            return self.of(name);
        }
        let mut ascii: Vec<u8> = name.iter().map(|byte| FOREIGN.min(*byte)).collect();
        ascii.dedup_by(|one, other| (*one, *other) == (FOREIGN, FOREIGN));
        self.of(&ascii)
    }

    /// The node under which [`mentions`] finds a name. Of a name with other characters than letters,
    /// digits and `_`, only the longest word counts.
    pub(super) fn of_name(self, name: &[u8]) -> Node {
        let anywhere = if self == Self::Written { self } else { Self::Name };
        match name.split(|byte| !is_in_word(*byte)).max_by_key(|word| word.len()) {
            Some(word) if word.len() == name.len() => self.of(&word.to_ascii_lowercase()),
            Some(word @ [_, ..]) => anywhere.of(&word.to_ascii_lowercase()),
            _ if name.iter().any(|byte| *byte >= FOREIGN) => Self::Name.of(&[FOREIGN]),
            _ => Self::Name.of(b"\""),
        }
    }
}

/// A word of a text in lower case.
pub(super) struct Word<'a> {
    pub(super) previous: &'a [u8],
    /// What lies between both.
    pub(super) gap: &'a [u8],
    pub(super) text: &'a [u8],
    pub(super) rest: &'a [u8],
}

impl Word<'_> {
    /// Only strings still have comments. One may hide a dot, or the beginning of a statement.
    fn may_follow_comment(&self) -> bool {
        self.gap.contains(&b'\n') || has(self.gap, b"*/")
    }

    pub(super) fn is_call(&self) -> bool {
        let next = self.rest.iter().position(|byte| *byte > b' ' && *byte != b'"');
        let next = &self.rest[next.unwrap_or_default()..];
        // `(value).function`
        let is_of_value = self.gap.contains(&b'.') && self.gap.iter().any(|b| b")]".contains(b));
        is_of_value || matches!(next, [b'(', ..] | [b'/', b'*', ..] | [b'-', b'-', ..])
    }

    /// Whether a statement may begin here, in PL/pgSQL or in a string.
    pub(super) fn is_first(&self) -> bool {
        matches!(self.previous, b"" | b"begin" | b"then" | b"else" | b"loop")
            || matches!(self.gap.trim_ascii_end(), [.., b';' | b'\'' | b'$'] | [.., b'>', b'>'])
            || self.may_follow_comment()
    }
}

pub(super) fn words(text: &[u8]) -> impl Iterator<Item = Word<'_>> {
    let (mut previous, mut rest) = (&text[..0], text);
    std::iter::from_fn(move || {
        let (gap, from) = rest.split_at(rest.iter().position(|byte| is_in_word(*byte))?);
        let (text, behind) = from.split_at(from.iter().take_while(|b| is_in_word(**b)).count());
        rest = behind;
        Some(Word { previous: std::mem::replace(&mut previous, text), gap, text, rest })
    })
}

/// Reports each definition that a text in lower case may use.
pub(super) fn mentions(text: &[u8], mut found: impl FnMut(Node)) {
    if text.iter().any(|byte| *byte >= FOREIGN) {
        found(Kind::Name.of(&[FOREIGN]));
    }
    if text.contains(&b'"') {
        found(Kind::Name.of(b"\""));
    }
    for symbol in text.split(|byte| !b"+-*/<>=~!@#%^&|`?".contains(byte)) {
        // The sign of the operand may follow.
        for len in 1..=symbol.len().min(NAME_MAX) {
            found(Kind::Operator.of(&symbol[..len]));
        }
    }
    let mut writes = false;
    for word in words(text) {
        let name = &word.text[..word.text.len().min(NAME_MAX)];
        writes &= !word.gap.contains(&b';');
        let is_attribute = word.gap.contains(&b'.') || word.may_follow_comment();
        let kinds = [
            (Kind::Name, true),
            (Kind::Written, writes),
            (Kind::Call, word.is_call()),
            (Kind::Attribute, is_attribute),
        ];
        kinds.into_iter().filter(|(_, is)| *is).for_each(|(kind, _)| found(kind.of(name)));
        writes |= is_any(name, "insert update delete merge truncate copy refresh");
        if word.is_first() && is_any(name, "create alter drop comment grant revoke refresh import")
        {
            found(Kind::AnyDdl.node());
        }
    }
}

/// A text in lower case, without comments as far as the lexer can read it.
pub(super) fn folded(text: &[u8]) -> Vec<u8> {
    match statements(text) {
        Some(all) => all.iter().flat_map(|one| joined(one, text, true)).collect(),
        None => text.to_ascii_lowercase(),
    }
}

/// The same for one statement.
pub(super) fn joined(statement: &Statement, text: &[u8], with_literals: bool) -> Vec<u8> {
    let mut joined = Vec::new();
    let mut end = statement.span.start;
    for (piece, span) in &statement.pieces {
        if std::mem::replace(&mut end, span.end) < span.start {
            joined.push(b' ');
        }
        let is_left_out = *piece == Piece::Literal && !with_literals;
        joined.extend_from_slice(if is_left_out { b" ," } else { span.of(text) });
    }
    joined.push(b';');
    joined.make_ascii_lowercase();
    joined
}

/// The content of a string literal, if it has no escapes other than doubled quotes.
pub(super) fn content(literal: &[u8]) -> Option<Cow<'_, [u8]>> {
    match literal {
        [b'$', rest @ ..] => {
            let quote = rest.iter().position(|byte| *byte == b'$')? + 2;
            literal.get(quote..literal.len() - quote).map(Cow::Borrowed)
        }
        [b'\'', inner @ .., b'\''] => {
            Some(String::from_utf8_lossy(inner).replace("''", "'").into_bytes().into())
        }
        _ => None,
    }
}

/// Whether the values of a Bind message may have a word for the present time.
pub(crate) fn has_time_constant(values: &[u8]) -> bool {
    words(values).any(|word| TIME_CONSTANTS.iter().any(|it| it.eq_ignore_ascii_case(word.text)))
}

pub(super) fn is_any(word: &[u8], words: &str) -> bool {
    words.as_bytes().split(|byte| *byte == b' ').any(|one| one == word)
}

pub(super) fn has(text: &[u8], part: &[u8]) -> bool {
    text.windows(part.len()).any(|window| window == part)
}

pub(super) fn is_in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}
