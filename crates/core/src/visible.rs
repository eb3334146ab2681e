//! Escapes characters that would control a terminal, fake a line, or reverse the text around them.
//!
//! Names, reasons and error messages come from users and from databases. The escapes are JSON's, so
//! a log record in JSON stays valid.

use std::fmt::Write as _;

/// The text as one line.
pub fn line(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '\n' => shown.push_str(r"\n"),
            '\r' => shown.push_str(r"\r"),
            '\t' => shown.push_str(r"\t"),
            c if c.is_control() || changes_layout(c) => push_escaped(&mut shown, c),
            c => shown.push(c),
        }
    }
    shown
}

/// The text with its line breaks.
pub fn lines(text: &str) -> String {
    text.split('\n').map(line).collect::<Vec<_>>().join("\n")
}

/// A page without characters that would reverse the text around them.
pub fn html(page: &str) -> String {
    let mut shown = String::with_capacity(page.len());
    for c in page.chars() {
        if changes_layout(c) { push_escaped(&mut shown, c) } else { shown.push(c) }
    }
    shown
}

fn push_escaped(shown: &mut String, c: char) {
    let _ = write!(shown, r"\u{:04x}", u32::from(c));
}

/// Unicode's separators of lines and paragraphs, and its property `Bidi_Control`.
fn changes_layout(c: char) -> bool {
    matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controls_are_escaped_and_letters_stay() {
        assert_eq!(line("a\n\x1b[2J\u{9b}\u{202e}é שלום"), r"a\n\u001b[2J\u009b\u202eé שלום");
        assert_eq!(lines("a\x07\nb\n"), "a\\u0007\nb\n");
    }
}
