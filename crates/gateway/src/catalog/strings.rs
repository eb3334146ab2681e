//! Tells code from the words in its strings.
//!
//! Code may run any of its strings, so their words count for inspections. But `RAISE 'Set % first'` leaves
//! nothing in a session, and a pin on such a suspicion would use up the server's connections.

use std::ops::Range;

use quorate_wire::sql::{Piece, Statement, statements};

use super::names::{FOREIGN, Word};

/// The positions of the strings in a text in lower case. A string with which the command of an `EXECUTE`
/// begins is code.
pub(super) struct Strings<'a> {
    text: &'a [u8],
    ranges: Vec<Range<usize>>,
}

impl<'a> Strings<'a> {
    /// For SQL or PL/pgSQL. A text that cannot be read counts as one string.
    pub(super) fn of(text: &'a [u8]) -> Self {
        let letter = |byte: &u8| if *byte == FOREIGN { b'x' } else { *byte };
        let Some(all) = statements(&Vec::from_iter(text.iter().map(letter))) else {
            return Self::all(text);
        };
        Self { text, ranges: all.iter().flat_map(|one| literals(one, text)).collect() }
    }

    /// For a text that is, or has all its SQL in, strings.
    pub(super) fn all(text: &'a [u8]) -> Self {
        Self { text, ranges: std::iter::once(0..text.len()).collect() }
    }

    pub(super) fn text(&self) -> &'a [u8] {
        self.text
    }

    /// Whether a word of the text stands in a string.
    pub(super) fn has(&self, word: &Word<'_>) -> bool {
        let at = self.text.len() - word.rest.len() - word.text.len();
        let next = self.ranges.partition_point(|range| range.end <= at);
        self.ranges.get(next).is_some_and(|range| range.contains(&at))
    }

    /// The text with a comma in place of each string.
    pub(super) fn code(&self) -> Vec<u8> {
        let mut code = self.text.to_vec();
        for range in self.ranges.iter().filter(|range| !range.is_empty()) {
            code[range.clone()].fill(b' ');
            code[range.start] = b',';
        }
        code
    }
}

fn literals<'a>(statement: &'a Statement, text: &'a [u8]) -> impl Iterator<Item = Range<usize>> {
    let pieces = &statement.pieces;
    let word = move |at: usize, back: usize| at.checked_sub(back).map(|at| pieces[at].1.of(text));
    let is_command = move |at: usize| {
        word(at, 1) == Some(b"execute")
            || word(at, 2) == Some(b"format") && word(at, 3) == Some(b"execute")
    };
    let literals = pieces.iter().enumerate().filter(|(_, (piece, _))| *piece == Piece::Literal);
    let others = literals.filter(move |(at, _)| !is_command(*at));
    others.map(|(_, (_, span))| span.start as usize..span.end as usize)
}
