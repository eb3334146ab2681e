//! Reads the arguments of `set_config` from a Bind message. SQLAlchemy binds all three, so that the text
//! shows neither the setting nor whether the change outlasts its transaction.

use quorate_wire::sql::{Piece, Span, statements};

type Token = (Piece, Span);

/// The text with constants for the names and the flags `is_local` that are parameters. It is only for
/// the gateway's own analysis. `bind` is the part of the message after the names.
pub(crate) fn with_bound_values(sql: &[u8], bind: &[u8]) -> Option<Vec<u8>> {
    let values = values(bind)?;
    let mut text = Vec::new();
    let mut copied = 0;
    for statement in statements(sql)? {
        let tokens = &statement.pieces[..];
        let is_call = |at: &usize| tokens[*at].1.of(sql).eq_ignore_ascii_case(b"set_config");
        for at in (0..tokens.len()).filter(is_call) {
            let [name, _, is_local] = arguments(&tokens[at + 1..])?;
            let bound = |argument| *values.get(parameter(argument, sql)?.checked_sub(1)?)?;
            let constants =
                [(name, bound(name).and_then(quoted)), (is_local, bound(is_local).and_then(flag))];
            for (argument, constant) in constants {
                let Some(constant) = constant else { continue };
                // A call within an argument of another one would come out of order.
                text.extend_from_slice(sql.get(copied..argument.first()?.1.start as usize)?);
                text.extend_from_slice(&constant);
                copied = argument.last()?.1.end as usize;
            }
        }
    }
    (copied > 0).then(|| [&text, &sql[copied..]].concat())
}

/// The three arguments in the parenthesis with which these tokens begin.
fn arguments(tokens: &[Token]) -> Option<[&[Token]; 3]> {
    let mut all = Vec::new();
    let mut start = 1;
    let mut depth = 0;
    tokens.first().filter(|(piece, _)| *piece == Piece::Open)?;
    for (at, (piece, _)) in tokens.iter().enumerate().skip(1) {
        match piece {
            Piece::Comma | Piece::Close if depth == 0 => {
                all.push(&tokens[start..at]);
                start = at + 1;
                if *piece == Piece::Close {
                    return all.try_into().ok();
                }
            }
            Piece::Open => depth += 1,
            Piece::Close => depth -= 1,
            _ => {}
        }
    }
    None
}

/// The number in `$1`, or in `$1::varchar` and the like.
fn parameter(argument: &[Token], sql: &[u8]) -> Option<usize> {
    let number = match argument {
        [(_, number)] => number,
        [(_, number), (_, cast), (Piece::Word, _)] if cast.of(sql) == b"::" => number,
        _ => return None,
    };
    str::from_utf8(number.of(sql).strip_prefix(b"$")?).ok()?.parse().ok()
}

fn quoted(name: &[u8]) -> Option<Vec<u8>> {
    let is_plain = name.iter().all(|byte| byte.is_ascii_alphanumeric() || b"_.".contains(byte));
    is_plain.then(|| [b"'", name, b"'"].concat())
}

/// A boolean as drivers send it, in text or binary form.
fn flag(value: &[u8]) -> Option<Vec<u8>> {
    match &value.to_ascii_lowercase()[..] {
        [1] | b"t" | b"true" | b"1" => Some(b" true ".to_vec()),
        [0] | b"f" | b"false" | b"0" => Some(b" false ".to_vec()),
        _ => None,
    }
}

/// The values of a Bind message, with `None` for null.
fn values(bind: &[u8]) -> Option<Vec<Option<&[u8]>>> {
    let (formats, rest) = bind.split_first_chunk()?;
    let rest = rest.get(2 * usize::from(u16::from_be_bytes(*formats))..)?;
    let (count, mut rest) = rest.split_first_chunk()?;
    let mut values = Vec::new();
    for _ in 0..u16::from_be_bytes(*count) {
        let (len, behind) = rest.split_first_chunk()?;
        let len = usize::try_from(i32::from_be_bytes(*len)).ok();
        let (value, behind) = behind.split_at_checked(len.unwrap_or(0))?;
        values.push(len.map(|_| value));
        rest = behind;
    }
    Some(values)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn bound(sql: &str, values: &[&str]) -> Option<String> {
        let mut bind = vec![0, 0, 0, values.len() as u8];
        for value in values {
            bind.extend((value.len() as u32).to_be_bytes().into_iter().chain(value.bytes()));
        }
        with_bound_values(sql.as_bytes(), &bind).map(|text| String::from_utf8(text).unwrap())
    }

    #[test]
    fn plain_names_and_flags_become_constants() {
        let sql = "SELECT set_config($1::VARCHAR, $2::VARCHAR, $3) AS a";
        let local = "SELECT set_config('a.b', $2::VARCHAR,  true ) AS a";
        assert_eq!(bound(sql, &["a.b", "x", "\x01"]).as_deref(), Some(local));
        assert_eq!(bound(sql, &["a'b", "x", "maybe"]), None);
        assert_eq!(bound("SELECT set_config($1 || 'x', $2, $9)", &["a.b", "x"]), None);
    }

    proptest! {
        #[test]
        fn no_input_causes_a_panic(
            sql in "(set_config\\(|\\$[0-3]|::text|[(),; ']){0,20}",
            bind in prop::collection::vec(0u8..3, 0..30),
        ) {
            with_bound_values(sql.as_bytes(), &bind);
            bound(&sql, &["a.b", "t", "t"]);
        }
    }
}
