//! Finds the process IDs that gateways have announced in a statement, and replaces them. Pure.
//!
//! A client gets a process ID at its login, before it has a server connection. That ID is larger than
//! any real one, so PostgreSQL signals nobody for an ID that this module does not find.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use quorate_wire::sql::{Piece, statements};

use crate::limits;

/// Why a statement names a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Purpose {
    /// To read its state.
    Observe,
    Cancel,
    Terminate,
}

/// An announced ID, and what a statement does with it.
pub(crate) type Use = (u32, Purpose);

/// The real process ID for each use that has one.
pub(crate) type Pids = BTreeMap<Use, i32>;

/// The places in a statement that need another process ID.
#[derive(Debug, Default)]
pub(crate) struct Mentions {
    /// Literals in the text.
    literals: Vec<(Range<usize>, Use)>,
    /// Values in the Bind message.
    values: Vec<(Value, Use)>,
    /// Calls of `pg_backend_pid()` whose result goes to the client.
    own: Vec<Range<usize>>,
    /// A statement terminates the processes that it finds in `pg_stat_activity`.
    pub(crate) terminates_by_search: bool,
}

/// A value of a Bind message, after its length.
#[derive(Debug, Clone)]
struct Value {
    range: Range<usize>,
    is_binary: bool,
}

/// A token: its kind, its place, and its text in lower case and without quotes.
struct Token(Piece, Range<usize>, Vec<u8>);

/// Whether a process ID is one that gateways announce.
pub(crate) fn is_announced(id: i64) -> bool {
    (1..=i64::from(limits::WORKERS_MAX)).contains(&(id >> limits::CLIENT_ID_BITS))
}

impl Mentions {
    /// `bind` is the part of the statement's Bind message after the names. `is_pooled`: the client's
    /// next statement may run in another server process.
    pub(crate) fn of(sql: &[u8], bind: &[u8], is_pooled: bool) -> Self {
        let (all, mut mentions) = (statements(sql).unwrap_or_default(), Self::default());
        for statement in &all {
            let token = |(piece, span): &(Piece, quorate_wire::sql::Span)| {
                let text = span.of(sql).iter().filter(|byte| !matches!(byte, b'"' | b'\''));
                let range = span.start as usize..span.end as usize;
                Token(*piece, range, text.map(u8::to_ascii_lowercase).collect())
            };
            let tokens: Vec<Token> = statement.pieces.iter().map(token).collect();
            mentions.add(&tokens, &values(bind).unwrap_or_default());
            if is_pooled && all.len() == 1 {
                mentions.own = own_calls(&tokens);
            }
        }
        mentions
    }

    fn add(&mut self, tokens: &[Token], values: &[Option<(Value, i64)>]) {
        let found = arguments(tokens);
        let has = |name: &[u8]| (0..tokens.len()).any(|at| word(tokens, at) == name);
        self.terminates_by_search |= has(b"pg_terminate_backend") && has(b"pg_stat_activity");
        for (at, purpose) in &found {
            let Token(piece, range, text) = &tokens[*at];
            if *piece == Piece::Literal {
                let id = number(text).and_then(announced);
                self.literals.extend(id.map(|id| (range.clone(), (id, *purpose))));
                continue;
            }
            // A parameter changes in all its places, so each of them must mean the process.
            let places = (0..tokens.len()).filter(|other| tokens[*other].2 == *text);
            let purposes: Option<Vec<_>> = places.map(|at| found.get(&at).copied()).collect();
            let index = text.strip_prefix(b"$").and_then(number);
            let value = index.and_then(|n| values.get(usize::try_from(n).ok()?.checked_sub(1)?));
            if let Some(purpose) = purposes.and_then(|all| all.into_iter().max())
                && let Some(Some((value, id))) = value
                && let Some(id) = announced(*id)
                && !self.values.iter().any(|(known, _)| known.range == value.range)
            {
                self.values.push((value.clone(), (id, purpose)));
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.literals.is_empty() && self.values.is_empty() && self.own.is_empty()
    }

    pub(crate) fn uses(&self) -> BTreeSet<Use> {
        let in_values = self.values.iter().map(|(_, id)| *id);
        self.literals.iter().map(|(_, id)| *id).chain(in_values).collect()
    }

    /// The text for the server, if it differs. `own` is the client's announced ID.
    pub(crate) fn text(&self, sql: &[u8], pids: &Pids, own: u32) -> Option<Vec<u8>> {
        let literal = |(range, id): &(Range<usize>, Use)| {
            Some((range.clone(), format!(" {}", pids.get(id)?).into_bytes()))
        };
        // A subquery keeps the column's name.
        let own = format!("(SELECT {own} AS pg_backend_pid)").into_bytes();
        let calls = self.own.iter().map(|range| (range.clone(), own.clone()));
        replaced(sql, self.literals.iter().filter_map(literal).chain(calls).collect())
    }

    /// The same for the part of the Bind message after the names.
    pub(crate) fn bind(&self, bind: &[u8], pids: &Pids) -> Option<Vec<u8>> {
        let value = |(Value { range, is_binary }, id): &(Value, Use)| {
            let pid = i64::from(*pids.get(id)?);
            let bytes = match is_binary {
                true => pid.to_be_bytes()[size_of::<i64>() - range.len()..].to_vec(),
                false => pid.to_string().into_bytes(),
            };
            let with_len = [&(bytes.len() as u32).to_be_bytes()[..], &bytes].concat();
            Some((range.start - size_of::<u32>()..range.end, with_len))
        };
        replaced(bind, self.values.iter().filter_map(value).collect())
    }
}

fn announced(id: i64) -> Option<u32> {
    u32::try_from(id).ok().filter(|_| is_announced(id))
}

fn number(text: &[u8]) -> Option<i64> {
    str::from_utf8(text).ok()?.trim().parse().ok()
}

fn replaced(bytes: &[u8], mut parts: Vec<(Range<usize>, Vec<u8>)>) -> Option<Vec<u8>> {
    parts.sort_by_key(|(range, _)| std::cmp::Reverse(range.start));
    let mut bytes = parts.first().map(|_| bytes.to_vec())?;
    for (range, part) in parts {
        bytes.splice(range, part);
    }
    Some(bytes)
}

/// The text of a token that is no string; empty beyond the end.
fn word(tokens: &[Token], at: usize) -> &[u8] {
    tokens.get(at).filter(|token| token.0 != Piece::Literal).map_or(b"", |token| &token.2)
}

/// The tokens that stand for a process: arguments of PostgreSQL's functions, and values that a query
/// of its views compares with `pid`.
fn arguments(tokens: &[Token]) -> BTreeMap<usize, Purpose> {
    let word = |at| word(tokens, at);
    let call = |at| match (word(at), word(at + 1)) {
        (b"pg_blocking_pids", b"(") => Some(Purpose::Observe),
        (b"pg_cancel_backend", b"(") => Some(Purpose::Cancel),
        (b"pg_terminate_backend", b"(") => Some(Purpose::Terminate),
        _ => None,
    };
    let most = (0..tokens.len()).filter_map(call).max().unwrap_or(Purpose::Observe);
    // In the application's own tables, a column `pid` may have announced IDs.
    let reads_views = word(0) == b"select"
        && (0..tokens.len()).all(|at| {
            !matches!(word(at), b"from" | b"join")
                || word(at + 1).starts_with(b"pg_")
                || word(at + 1) == b"("
        });
    let argument = |at| {
        let (from, purpose) = match (call(at), word(at), word(at + 1)) {
            (Some(purpose), ..) if word(at + 3) == b"=>" => (at + 4, purpose),
            (Some(purpose), ..) => (at + 2, purpose),
            (None, b"pid", b"=") if reads_views => (at + 2, most),
            (None, b"pid", b"<>" | b"!=") if reads_views => (at + 2, Purpose::Observe),
            _ => return None,
        };
        Some((operand(tokens, from)?, purpose))
    };
    (0..tokens.len()).filter_map(argument).collect()
}

/// The only token of the expression that begins here, apart from casts and parentheses. A process ID
/// within a calculation must not change, because the result could be any other process.
fn operand(tokens: &[Token], mut at: usize) -> Option<usize> {
    let mut depth = 0;
    while let opening @ (b"(" | b"cast") = word(tokens, at) {
        depth += usize::from(opening == b"(");
        at += 1;
    }
    let mut end = at + 1;
    loop {
        end += match word(tokens, end) {
            b"::" => 2,
            b"as" if depth > 0 => 2,
            b")" if depth > 0 => {
                depth -= 1;
                1
            }
            _ => break,
        };
    }
    let goes_on = tokens.get(end).is_some_and(|next| matches!(next.0, Piece::Other | Piece::Dot))
        || word(tokens, end) == b"operator";
    (depth == 0 && !goes_on && at < tokens.len()).then_some(at)
}

/// The calls of `pg_backend_pid()` that are whole columns of a `SELECT` without `FROM`.
fn own_calls(tokens: &[Token]) -> Vec<Range<usize>> {
    let word = |at| word(tokens, at);
    let (mut calls, mut depth) = (Vec::new(), 0);
    for at in 0..tokens.len() {
        match word(at) {
            b"(" => depth += 1,
            b")" => depth -= 1,
            b"from" | b"into" if depth == 0 => return Vec::new(),
            b"select" | b"," if depth == 0 && word(0) == b"select" => {
                let name = if word(at + 1) == b"pg_catalog" { at + 3 } else { at + 1 };
                let is_call = word(name) == b"pg_backend_pid" && word(name + 2) == b")";
                let after = if word(name + 3) == b"::" { name + 5 } else { name + 3 };
                if is_call && tokens.get(after).is_none_or(|next| next.0 != Piece::Other) {
                    calls.push(tokens[at + 1].1.start..tokens[name + 2].1.end);
                }
            }
            _ => {}
        }
    }
    calls
}

/// The values of a Bind message that are integers.
fn values(bind: &[u8]) -> Option<Vec<Option<(Value, i64)>>> {
    let count = |at: usize| Some(usize::from(u16::from_be_bytes(*bind.get(at..)?.first_chunk()?)));
    let formats = count(0)?;
    let mut at = 2 + 2 * formats + 2;
    let value = |index: usize| {
        let is_binary = formats > 0 && count(2 + 2 * index.min(formats - 1))? == 1;
        let len = i32::from_be_bytes(*bind.get(at..)?.first_chunk()?);
        // A null value has the length -1.
        let range = at + 4..at + 4 + usize::try_from(len).unwrap_or(0);
        at = range.end;
        let bytes = bind.get(range.clone())?;
        let integer = match is_binary {
            false => number(bytes),
            true => (bytes.try_into().map(i64::from_be_bytes))
                .or_else(|_| bytes.try_into().map(i32::from_be_bytes).map(i64::from))
                .ok(),
        };
        Some(integer.map(|integer| (Value { range, is_binary }, integer)))
    };
    (0..count(2 + 2 * formats)?).map(value).collect()
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    const ID: u32 = 20_000_000;

    fn pids() -> Pids {
        let purposes = [Purpose::Observe, Purpose::Cancel, Purpose::Terminate];
        purposes.into_iter().map(|purpose| (ID, purpose)).zip(1..).collect()
    }

    #[test]
    fn only_a_whole_operand_that_means_a_process_is_replaced() {
        let row = |sql: &str| {
            let sql = sql.replace("ID", &ID.to_string());
            let text = Mentions::of(sql.as_bytes(), b"", true).text(sql.as_bytes(), &pids(), 7);
            text.map_or_else(|| "unchanged".to_owned(), |text| String::from_utf8(text).unwrap())
        };
        let rows = [
            "SELECT pg_cancel_backend(ID), ID",
            "BEGIN; select pg_catalog.pg_terminate_backend(('ID'::int4), 100)",
            "SELECT * FROM pg_terminate_backend(pid => CAST(ID AS int))",
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity a WHERE a.pid=ID",
            "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE pid <> ID",
            "SELECT pg_blocking_pids(ID) FROM pg_locks WHERE pid = ID AND granted",
            "SELECT pg_cancel_backend(ID) FROM jobs WHERE pid = ID",
            "SELECT pg_catalog.pg_backend_pid()::text AS me, pg_backend_pid()",
            "SELECT pg_cancel_backend(ID::int + 1), pg_cancel_backend((ID - 1))",
            "SELECT pg_cancel_backend(4711), 'pg_cancel_backend(ID)', pg_cancel_backend(",
            "SELECT pg_backend_pid() + 0, pg_advisory_lock(1, pg_backend_pid())",
            "SELECT pg_backend_pid() FROM pg_locks WHERE pid = pg_backend_pid()",
        ];
        expect![[r#"
            SELECT pg_cancel_backend( 2), 20000000
            BEGIN; select pg_catalog.pg_terminate_backend(( 3::int4), 100)
            SELECT * FROM pg_terminate_backend(pid => CAST( 3 AS int))
            SELECT pg_terminate_backend(pid) FROM pg_stat_activity a WHERE a.pid= 3
            SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE pid <>  1
            SELECT pg_blocking_pids( 1) FROM pg_locks WHERE pid =  1 AND granted
            SELECT pg_cancel_backend( 2) FROM jobs WHERE pid = 20000000
            SELECT (SELECT 7 AS pg_backend_pid)::text AS me, (SELECT 7 AS pg_backend_pid)
            unchanged
            unchanged
            unchanged
            unchanged"#]]
        .assert_eq(&rows.map(row).join("\n"));
    }

    #[test]
    fn a_parameter_keeps_its_format() {
        let bind = |format: u8, second: &[u8]| {
            let head = [0, 1, 0, format, 0, 2, 255, 255, 255, 255, 0, 0, 0, second.len() as u8];
            [&head[..], second, b"\0\0"].concat()
        };
        let replaced =
            |sql: &str, bind: &[u8]| Mentions::of(sql.as_bytes(), bind, true).bind(bind, &pids());
        for (format, from, to) in [
            (0, &b"20000000"[..], &b"2"[..]),
            (1, &ID.to_be_bytes(), &[0, 0, 0, 2]),
            (1, &u64::from(ID).to_be_bytes(), &[0, 0, 0, 0, 0, 0, 0, 2]),
        ] {
            let (from, to) = (bind(format, from), bind(format, to));
            assert_eq!(replaced("SELECT $1, pg_cancel_backend($2)", &from), Some(to));
            assert_eq!(replaced("SELECT pg_cancel_backend($1), $2", &from), None);
            assert_eq!(replaced("SELECT pg_cancel_backend($2), $2 + 1", &from), None);
            assert_eq!(replaced("SELECT pg_cancel_backend($2)", &from[..15]), None);
        }
    }
}
