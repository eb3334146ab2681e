//! The outline of a log record: the part that a bug report may hold.
//!
//! Any message may quote PostgreSQL or a client, and no pattern finds all such quotations. But a
//! formatter passes a message on in pieces, and a piece that lies in the program's read-only memory
//! was compiled into it. Only those pieces stay, so a new message needs no care to be safe:
//!
//! ```text
//! text      cannot apply a row: Key (email)=(ann@example.org) already exists term=7
//! outline   cannot apply a row: … term=7
//! ```

use std::fmt::{self, Write};
use std::ops::Range;
use std::sync::LazyLock;

use tracing::field::{Field, Visit};

/// Most bytes of a record's text. With JSON's escapes, it still fits one answer.
const TEXT_BYTES_MAX: usize = 16 << 10;
/// Fields whose values stay, because only Quorate chooses them. So do durations in `…_ms`.
const PLAIN_FIELDS: [&str; 12] = [
    "bytes",
    "end",
    "fork",
    "lsn",
    "node",
    "peer",
    "pid",
    "rule",
    "successor",
    "term",
    "timeline",
    "took",
];
/// Stands for text that is left out.
const GAP: char = '…';

/// The addresses of the program's string literals. If they are unknown, no text stays.
static LITERALS: LazyLock<Range<usize>> = LazyLock::new(|| {
    let read_only = |line: &str| {
        let (range, permissions) = line.split_once(' ')?;
        let (start, end) = range.split_once('-').filter(|_| permissions.starts_with("r-"))?;
        Some(usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?)
    };
    let path = "/proc/self/maps";
    let maps = std::fs::read_to_string(path).unwrap_or_default();
    maps.lines().filter_map(read_only).find(|it| it.contains(&path.as_ptr().addr())).unwrap_or(0..0)
});

/// A record in full, and its outline.
#[derive(Default)]
pub(super) struct Texts {
    pub text: String,
    pub outline: String,
}

impl Texts {
    pub(super) fn of(text: fmt::Arguments<'_>) -> Self {
        let mut texts = Self::default();
        let _ = texts.write_fmt(text);
        texts
    }

    fn push(&mut self, piece: &str, is_safe: bool) {
        let Some(room) = TEXT_BYTES_MAX.checked_sub(self.text.len()) else { return };
        // A text that is cut ends beyond the limit, and so takes no further piece.
        let end = (room..piece.len()).find(|at| piece.is_char_boundary(*at));
        let piece = &piece[..end.unwrap_or(piece.len())];
        self.text.push_str(piece);
        self.text.extend(end.map(|_| GAP));
        if is_safe {
            self.outline.push_str(piece);
        } else if !piece.is_empty() && !self.outline.ends_with(GAP) {
            self.outline.push(GAP);
        }
    }
}

impl Write for Texts {
    fn write_str(&mut self, piece: &str) -> fmt::Result {
        self.push(piece, LITERALS.contains(&piece.as_ptr().addr()));
        Ok(())
    }

    /// The quotes around a string arrive here.
    fn write_char(&mut self, c: char) -> fmt::Result {
        self.push(c.encode_utf8(&mut [0; 4]), c == '"');
        Ok(())
    }
}

impl Visit for Texts {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let name = field.name();
        if PLAIN_FIELDS.contains(&name) || name.ends_with("_ms") {
            self.push(&format!(" {name}={value:?}"), true);
        } else if name == "message" {
            let _ = write!(self, " {value:?}");
        } else {
            let _ = write!(self, " {name}={value:?}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_programs_own_words_stay() {
        let (value, number) = ("cannot apply".to_owned(), std::hint::black_box(4111));
        let error = anyhow::Error::msg(value.clone()).context("it exists");
        let texts = Texts::of(format_args!("cannot apply {value:?}, {number}: {error:#}"));
        assert_eq!(texts.text, "cannot apply \"cannot apply\", 4111: it exists: cannot apply");
        assert_eq!(texts.outline, "cannot apply \"…\", …: it exists: …");
    }

    #[test]
    fn a_long_text_is_cut() {
        let texts = Texts::of(format_args!("a{} and more", "ä".repeat(TEXT_BYTES_MAX)));
        assert!(texts.text.ends_with("ä…") && texts.text.len() < TEXT_BYTES_MAX + 8);
    }
}
