//! The settings that decide how the gateway must read a client's SQL.

use quorate_wire::sql::{Functions, Options};

#[derive(Debug, Clone, Copy)]
pub(crate) struct Dialect {
    standard_strings: bool,
    /// The SQL lexer can read the client's encoding.
    is_lexable: bool,
}

impl Dialect {
    /// From the values of `standard_conforming_strings` and `client_encoding`.
    pub(crate) fn new(standard_strings: Option<&str>, encoding: Option<&str>) -> Self {
        Self {
            standard_strings: standard_strings != Some("off"),
            is_lexable: encoding.is_none_or(is_lexable),
        }
    }

    /// Whether texts can be read without regard to these settings.
    pub(crate) fn is_standard(self) -> bool {
        self.standard_strings && self.is_lexable
    }

    /// The options to classify a text, or only its beginning.
    pub(crate) fn options(self, functions: &dyn Functions, is_whole: bool) -> Options<'_> {
        Options {
            standard_strings: self.standard_strings,
            functions,
            whole: is_whole && self.is_lexable,
        }
    }
}

/// Whether the encoding never uses a byte below 0x80 as part of a longer character.
fn is_lexable(encoding: &str) -> bool {
    const SUCH: [&str; 11] = [
        "UTF8", "UNICODE", "SQLASCII", "LATIN", "ISO8859", "WIN125", "WIN866", "WIN874", "KOI8",
        "EUC", "MULE",
    ];
    let plain: String = encoding.chars().filter(char::is_ascii_alphanumeric).collect();
    let plain = plain.to_ascii_uppercase();
    SUCH.iter().any(|name| plain.starts_with(name))
}
