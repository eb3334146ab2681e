//! A statement as a list of words, for pattern matching.

use quorate_wire::sql::{Piece, Statement};

/// A statement's words in lower case, each with the number of brackets around it.
#[derive(Debug)]
pub(super) struct Words {
    all: Vec<Word>,
}

#[derive(Debug)]
struct Word {
    piece: Piece,
    text: String,
    /// Number of brackets around the word.
    depth: u32,
}

impl Words {
    pub(super) fn of(text: &[u8], statement: &Statement) -> Self {
        let mut depth = 0;
        let all = statement.pieces.iter().map(|(piece, span)| {
            let bytes = String::from_utf8_lossy(span.of(text));
            let text = match piece {
                Piece::Word => bytes.to_lowercase(),
                _ => bytes.into_owned(),
            };
            if *piece == Piece::Close {
                depth = u32::saturating_sub(depth, 1);
            }
            let word = Word { piece: *piece, text, depth };
            if *piece == Piece::Open {
                depth += 1;
            }
            word
        });
        Self { all: all.collect() }
    }

    /// The first word. Empty if the statement begins with something else.
    pub(super) fn first(&self) -> &str {
        self.all.first().filter(|w| w.piece == Piece::Word).map_or("", |w| &w.text)
    }

    /// Whether the statement begins with these words.
    pub(super) fn begins(&self, words: &[&str]) -> bool {
        self.all.len() >= words.len()
            && self.all.iter().zip(words).all(|(w, word)| w.piece == Piece::Word && w.text == *word)
    }

    /// Whether the statement begins with one of these lists of words.
    pub(super) fn begins_any(&self, ways: &[&[&str]]) -> bool {
        ways.iter().any(|words| self.begins(words))
    }

    /// Whether the statement contains a word outside of brackets.
    pub(super) fn has(&self, word: &str) -> bool {
        self.all.iter().any(|w| w.piece == Piece::Word && w.depth == 0 && w.text == word)
    }

    /// Whether an option in brackets is on, as in `VACUUM (FULL)`.
    pub(super) fn has_option(&self, option: &str) -> bool {
        let mut rest = self.all.iter().skip_while(|w| w.depth != 1 || w.text != option);
        let is_off = |value: &str| ["false", "off", "0"].contains(&value);
        rest.next().is_some() && !rest.next().is_some_and(|value| is_off(&value.text))
    }

    /// The actions of an ALTER TABLE: the parts between commas outside of brackets, after the first
    /// `skip` pieces.
    pub(super) fn parts(&self, skip: usize) -> Vec<Part<'_>> {
        let rest = self.all.get(skip..).unwrap_or_default();
        let is_comma = |w: &Word| w.piece == Piece::Comma && w.depth == 0;
        rest.split(is_comma).map(|words| Part { words }).collect()
    }

    /// The index after the name that begins at `at`. The name may contain a schema.
    pub(super) fn after_name(&self, mut at: usize) -> usize {
        let is_name = |w: &Word| matches!(w.piece, Piece::Word | Piece::Quoted);
        while self.all.get(at).is_some_and(is_name)
            && self.all.get(at + 1).is_some_and(|w| w.piece == Piece::Dot)
        {
            at += 2;
        }
        at + 1
    }

    /// The word at an index. Empty if there is none.
    pub(super) fn at(&self, at: usize) -> &str {
        self.all.get(at).filter(|w| w.piece == Piece::Word).map_or("", |w| &w.text)
    }
}

/// One action of an ALTER TABLE.
#[derive(Debug)]
pub(super) struct Part<'a> {
    words: &'a [Word],
}

impl Part<'_> {
    /// Whether the action begins with these words.
    pub(super) fn begins(&self, words: &[&str]) -> bool {
        self.words.len() >= words.len()
            && self
                .words
                .iter()
                .zip(words)
                .all(|(w, word)| w.piece == Piece::Word && w.text == *word)
    }

    /// Whether the action contains a word outside of brackets.
    pub(super) fn has(&self, word: &str) -> bool {
        self.words.iter().any(|w| w.piece == Piece::Word && w.depth == 0 && w.text == word)
    }

    /// Whether the action contains these words in a row.
    pub(super) fn has_run(&self, run: &[&str]) -> bool {
        self.words.windows(run.len()).any(|window| {
            window.iter().zip(run).all(|(w, word)| w.piece == Piece::Word && w.text == *word)
        })
    }

    /// The expression after a word, up to one of the words that end it.
    pub(super) fn behind(&self, word: &str, ends: &[&str]) -> Option<Part<'_>> {
        let at = self.words.iter().position(|w| w.piece == Piece::Word && w.text == word)?;
        let rest = &self.words[at + 1..];
        let is_end =
            |w: &Word| w.piece == Piece::Word && w.depth == 0 && ends.contains(&w.text.as_str());
        let end = rest.iter().position(is_end).unwrap_or(rest.len());
        Some(Part { words: &rest[..end] })
    }

    /// Whether the expression calls a function that is not in the list.
    pub(super) fn calls_other_than(&self, known: &[&str]) -> bool {
        self.words.windows(2).any(|pair| {
            matches!(pair[0].piece, Piece::Word | Piece::Quoted)
                && pair[1].piece == Piece::Open
                && !known.contains(&pair[0].text.as_str())
        })
    }
}
