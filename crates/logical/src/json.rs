//! Turns a value's text into the JSON that PostgreSQL's `to_json` gives. The text must be printed with
//! [`crate::TEXT_SETTINGS`]. Composite types and those of extensions stay text. This module is pure.

/// PostgreSQL's arrays have at most six dimensions.
const DIMENSIONS_MAX: usize = 6;

/// The way in which a type appears in JSON.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind {
    /// A string.
    Text,
    /// `true` or `false`.
    Boolean,
    /// A number with all its digits. `NaN` and the infinities are strings.
    Number,
    /// The value itself.
    Json,
    /// A string in the form of ISO 8601.
    Timestamp,
    /// A list. The byte separates the elements in the text.
    Array(Box<Kind>, u8),
}

impl Kind {
    /// The kind of a type that is neither an array nor a domain, by its OID.
    pub fn of_base_type(id: u32) -> Self {
        match id {
            16 => Self::Boolean,
            20 | 21 | 23 | 700 | 701 | 1700 => Self::Number,
            114 | 3802 => Self::Json,
            1114 | 1184 => Self::Timestamp,
            _ => Self::Text,
        }
    }

    /// Appends a value, without line breaks.
    pub fn put(&self, text: &str, out: &mut Vec<u8>) {
        match self {
            Self::Boolean => out.extend_from_slice(if text == "t" { b"true" } else { b"false" }),
            Self::Number if text.ends_with(|c: char| c.is_ascii_digit()) => {
                out.extend_from_slice(text.as_bytes());
            }
            Self::Text | Self::Number => put_string(text, out),
            // Valid JSON has line breaks only between its tokens.
            Self::Json => {
                out.extend(text.bytes().map(|b| if b == b'\n' || b == b'\r' { b' ' } else { b }));
            }
            Self::Timestamp => put_timestamp(text, out),
            Self::Array(element, delimiter) => {
                let begin = out.len();
                // Bounds, as in `[0:1]={1,2}`, have no place in JSON.
                let list = &text[text.find('{').unwrap_or(0)..];
                if put_list(list, element, char::from(*delimiter), DIMENSIONS_MAX, out) != Some("")
                {
                    out.truncate(begin);
                    put_string(text, out);
                }
            }
        }
    }
}

/// Appends a JSON string.
pub fn put_string(text: &str, out: &mut Vec<u8>) {
    // Without an early exit, the compiler checks many bytes at once.
    if text.bytes().fold(false, |found, b| found | (b < b' ') | (b == b'"') | (b == b'\\')) {
        let _infallible = serde_json::to_writer(out, text);
        return;
    }
    out.push(b'"');
    out.extend_from_slice(text.as_bytes());
    out.push(b'"');
}

fn put_timestamp(text: &str, out: &mut Vec<u8>) {
    let begin = out.len();
    put_string(text, out);
    if let Some(space) = out[begin..].iter_mut().find(|byte| **byte == b' ') {
        *space = b'T';
    }
    if let Some(zone) = out[begin..].iter().rposition(|byte| *byte == b'+') {
        out.splice(begin + zone + 1..begin + zone + 1, *b"00:");
    }
}

/// Appends the list at the beginning of the text, and returns the rest.
fn put_list<'a>(
    text: &'a str,
    element: &Kind,
    delimiter: char,
    depth: usize,
    out: &mut Vec<u8>,
) -> Option<&'a str> {
    let (mut rest, depth) = (text.strip_prefix('{')?, depth.checked_sub(1)?);
    out.push(b'[');
    let mut has_more = !rest.starts_with('}');
    while has_more {
        if rest.starts_with('{') {
            rest = put_list(rest, element, delimiter, depth, out)?;
        } else if let Some(quoted) = rest.strip_prefix('"') {
            let (mut chars, mut value) = (quoted.chars(), String::new());
            loop {
                match chars.next()? {
                    '"' => break,
                    '\\' => value.push(chars.next()?),
                    other => value.push(other),
                }
            }
            element.put(&value, out);
            rest = chars.as_str();
        } else {
            let (value, after) = rest.split_at(rest.find([delimiter, '}'])?);
            if value == "NULL" {
                out.extend_from_slice(b"null")
            } else {
                element.put(value, out)
            }
            rest = after;
        }
        has_more = rest.starts_with(delimiter);
        if has_more {
            out.push(b',');
            rest = &rest[delimiter.len_utf8()..];
        }
    }
    out.push(b']');
    rest.strip_prefix('}')
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn texts(text: &str) -> serde_json::Value {
        let mut out = Vec::new();
        Kind::Array(Box::new(Kind::Text), b',').put(text, &mut out);
        assert!(!out.contains(&b'\n'));
        serde_json::from_slice(&out).unwrap()
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1), cases: 2000, ..Default::default()
        })]

        #[test]
        fn an_array_keeps_its_elements(all in prop::collection::vec(prop::option::of(r#"[ä,"\\{}\n]{0,4}|NULL"#), 0..4)) {
            let text = crate::literal::array(all.iter().map(Option::as_deref));
            prop_assert_eq!(texts(&text), serde_json::json!(all));
        }

        #[test]
        fn any_text_becomes_one_line_of_json(text in r#"\{[ä,"\\{}\n]{0,10}\}?"#) {
            texts(&text);
        }
    }
}
