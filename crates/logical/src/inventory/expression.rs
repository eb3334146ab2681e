//! Decides whether two texts that PostgreSQL has printed stand for one expression or query.
//!
//! PostgreSQL does not print what it has read. A restore moves an array's cast to its elements, and
//! gives constants a type and a name. Version 16 no longer names a column's table where that is clear,
//! and spells out a default of `XMLSERIALIZE`. Version 19 pads a `pg_lsn` with zeros.

/// Whether two texts differ only as a restore or another version makes them differ.
pub(super) fn mean_the_same(a: &str, b: &str, is_same_version: bool) -> bool {
    let (a, b) = (essence(a), essence(b));
    a == b || !is_same_version && unqualified(&a) == unqualified(&b)
}

/// A text without the quotes around names that need them only as keywords.
pub(super) fn unquoted(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_lowercase() || c == '_';
    let mut result = String::new();
    for (at, part) in text.split('"').enumerate() {
        if at % 2 == 0 || !part.is_empty() && part.chars().all(is_plain) {
            result.push_str(part);
        } else {
            result.extend(["\"", part, "\""]);
        }
    }
    result
}

/// The words, quoted texts and signs of a text.
fn tokens(text: &str) -> Vec<&str> {
    let is_of_word = |c: char| c.is_alphanumeric() || c == '_' || c == '$';
    let (mut found, mut rest) = (Vec::new(), text.trim_start());
    while let Some(first) = rest.chars().next() {
        let length = match first {
            // A doubled quote gives two tokens on both sides.
            '\'' | '"' => rest[1..].find(first).map_or(rest.len(), |end| end + 2),
            _ if is_of_word(first) => rest.find(|c| !is_of_word(c)).unwrap_or(rest.len()),
            _ if rest.starts_with("::") || rest.starts_with("[]") => 2,
            _ => first.len_utf8(),
        };
        found.push(&rest[..length]);
        rest = rest[length..].trim_start();
    }
    found
}

/// The tokens without the casts of arrays and their elements, and without what a restore adds to
/// constants.
fn essence(text: &str) -> Vec<&str> {
    let tokens = tokens(text);
    let (mut kept, mut rest) = (Vec::new(), tokens.as_slice());
    // For each open bracket, whether it belongs to an array.
    let (mut brackets, mut is_after_array) = (Vec::new(), false);
    while let Some((&token, after)) = rest.split_first() {
        let previous = kept.last().copied().unwrap_or_default();
        let is_in_array = brackets.last() == Some(&true);
        rest = match (token, after) {
            ("::", _) if is_in_array || is_after_array => &after[type_length(after)..],
            ("::", ["text" | "unknown", more @ ..]) if is_constant(previous) => more,
            (_, ["::", "pg_lsn", ..]) if token.starts_with('\'') => {
                kept.extend(token.split('/').map(|half| half.trim_start_matches('0')));
                after
            }
            ("NO", ["INDENT", more @ ..]) => more,
            // A view's columns are compared by themselves.
            ("AS", [name, more @ ..]) if is_name(name) => more,
            _ => {
                is_after_array = token == "]" && brackets.pop() == Some(true);
                if token == "[" {
                    brackets.push(previous == "ARRAY");
                }
                kept.push(token);
                after
            }
        };
    }
    kept
}

/// The number of tokens of a type's name, such as `character varying(5)[]`.
fn type_length(tokens: &[&str]) -> usize {
    let mut is_in_modifier = false;
    let is_of_type = |token: &&&str| match **token {
        "(" => !std::mem::replace(&mut is_in_modifier, true),
        ")" => std::mem::take(&mut is_in_modifier),
        "." | "[]" => true,
        other => is_in_modifier || is_name(other),
    };
    tokens.iter().take_while(is_of_type).count()
}

/// The tokens without the schemas and tables before names.
fn unqualified<'a>(tokens: &[&'a str]) -> Vec<&'a str> {
    let mut kept: Vec<&str> = Vec::new();
    for token in tokens {
        if *token == "." && kept.last().is_some_and(|last| is_name(last)) {
            kept.pop();
        } else {
            kept.push(token);
        }
    }
    kept
}

fn is_constant(token: &str) -> bool {
    token == "NULL" || token.starts_with('\'')
}

/// PostgreSQL prints keywords in capitals, and quotes a name that has any.
fn is_name(token: &str) -> bool {
    token.starts_with(|c: char| c.is_ascii_lowercase() || c == '_' || c == '"')
}
