//! Pieces of markup that sections share.

use std::time::Duration;

use maud::{Html, html};
use quorate_core::finding::Severity;
use quorate_core::human_readable::{clock, seconds};
use quorate_core::state::WallMillis;

/// How urgent something is, the least urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    /// Healthy.
    Good,
    /// Needs no action.
    Notice,
    /// Needs action soon: another failure could be worse.
    Warning,
    /// Needs action now.
    Critical,
}

impl Level {
    /// Its name, also as a CSS class.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Good => "good",
            Self::Notice => "notice",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }

    /// Its sign, for people who cannot tell the colours apart.
    pub(crate) fn sign(self) -> &'static str {
        match self {
            Self::Good => "✓",
            Self::Notice => "i",
            Self::Warning => "!",
            Self::Critical => "✗",
        }
    }
}

impl From<Severity> for Level {
    fn from(severity: Severity) -> Self {
        match severity {
            Severity::Info => Self::Notice,
            Severity::Warning => Self::Warning,
            Severity::Critical => Self::Critical,
        }
    }
}

/// A label with the colour and sign of its level.
pub(crate) fn tag(level: Level, word: &str) -> Html {
    html! {
        span class={ "tag " (level.word()) } {
            span.sign aria-hidden="true" { (level.sign()) } (word)
        }
    }
}

/// A neutral label.
pub(crate) fn plain(word: &str) -> Html {
    html! { span.tag { (word) } }
}

/// A frame for wide content, which people can scroll sideways, also by keyboard. On phones,
/// style.css turns the rows of a table in it into cards.
pub(crate) fn wide(label: &str, content: &Html) -> Html {
    html! { div.wide role="region" aria-label=(label) tabindex="0" { (content) } }
}

/// The same for a table that stays a table on phones.
pub(crate) fn sideways(label: &str, content: &Html) -> Html {
    html! { div.wide.sideways role="region" aria-label=(label) tabindex="0" { (content) } }
}

/// The heading of a table's column.
pub(crate) enum Head {
    /// For text.
    Text(&'static str),
    /// For numbers, which are aligned to the right.
    Figure(&'static str),
    /// For numbers, with a tooltip.
    Explained(&'static str, &'static str),
}

/// The first row of a table.
pub(crate) fn head(columns: &[Head]) -> Html {
    html! { thead { tr { @for column in columns { @match column {
        Head::Text(name) => th scope="col" { (name) },
        Head::Figure(name) => th.n scope="col" { (name) },
        Head::Explained(name, tooltip) => th.n scope="col" title=(tooltip) { (name) },
    } } } } }
}

/// The value, or a dash if it is unknown.
pub(crate) fn or_dash(value: Option<impl std::fmt::Display>) -> String {
    value.map_or_else(|| "—".to_owned(), |value| value.to_string())
}

/// A date and time in UTC, for browsers too.
pub(crate) fn moment(at: WallMillis) -> Html {
    let text = clock(at);
    let (day, time) = text.split_once(' ').unwrap_or(("", &text));
    let time = time.get(..8).unwrap_or(time);
    html! { time datetime=(text.replace(' ', "T")) title=(text) { span.day { (day) " " } (time) } }
}

/// The same without the date.
pub(crate) fn time_of(at: WallMillis) -> Html {
    let text = clock(at);
    html! { time datetime=(text.replace(' ', "T")) title=(text) { (time(at)) } }
}

/// The time of day in UTC, as text.
pub(crate) fn time(at: WallMillis) -> String {
    clock(at).split(' ').nth(1).and_then(|t| t.get(..8)).unwrap_or_default().to_owned()
}

/// A sentence whose parts between backticks are shown as code.
pub(crate) fn prose(text: &str) -> Html {
    // An odd number of backticks is no markup.
    let paired = text.matches('`').count().is_multiple_of(2);
    html! {
        @if paired { @for (i, part) in text.split('`').enumerate() {
            @if i % 2 == 1 { code { (part) } } @else { (part) }
        } } @else { (text) }
    }
}

/// A duration given in milliseconds.
pub(crate) fn ms(ms: u64) -> String {
    seconds(Duration::from_millis(ms))
}

/// A duration given in microseconds.
pub(crate) fn us(us: u64) -> String {
    match us {
        0..1000 => format!("{us} µs"),
        1000..10_000 => format!("{:.1} ms", us as f64 / 1000.0),
        _ => ms(us / 1000),
    }
}

/// A number with thin spaces between thousands.
pub(crate) fn count(n: u64) -> String {
    let digits = n.to_string();
    let mut out = String::new();
    for (i, digit) in digits.chars().enumerate() {
        if i > 0 && (digits.len() - i).is_multiple_of(3) {
            out.push('\u{2009}');
        }
        out.push(digit);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_between_backticks_is_code_and_is_escaped() {
        let text = prose("try `quorate <b>`, then go on").into_string();
        assert_eq!(text, "try <code>quorate &lt;b&gt;</code>, then go on");
        assert_eq!(prose("a ` alone").into_string(), "a ` alone");
    }

    #[test]
    fn durations_and_counts_are_short() {
        assert_eq!(us(950), "950 µs");
        assert_eq!(us(1234), "1.2 ms");
        assert_eq!(us(45_678), "45 ms");
        assert_eq!(count(7), "7");
        assert_eq!(count(1_234_567), "1\u{2009}234\u{2009}567");
    }
}
