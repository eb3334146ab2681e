//! Removes a server's own column option from a dump. Pure.
//!
//! PostgreSQL 15.20 gives each column the option `pg_attver`, and its `pg_dump` leaves that out. A copy
//! runs this cluster's `pg_dump`, which takes it for a user's option if it is from an earlier round of
//! minor releases. This cluster's server would then reject every table.

use quorate_wire::sql::{Piece, Statement, statements};

const OPTION: &str = "pg_attver=";

/// The script without that option.
pub(crate) fn removed(script: String) -> String {
    if !script.contains(OPTION) {
        return script;
    }
    // psql's commands become comments of the same length.
    let sql = script.replace("\n\\r", "\n--").replace("\n\\u", "\n--");
    let Some(all) = statements(sql.as_bytes()) else { return script };
    let mut result = String::with_capacity(script.len());
    let mut copied = 0;
    for statement in &all {
        let Some(list) = start_of_options(statement, script.as_bytes()) else { continue };
        let (start, end) = (statement.span.start as usize, statement.span.end as usize);
        let options = script[list..end - 1].split(", ");
        let kept: Vec<_> = options.filter(|option| !option.starts_with(OPTION)).collect();
        result.push_str(&script[copied..start]);
        if !kept.is_empty() {
            result.push_str(&format!("{}{})", &script[start..list], kept.join(", ")));
        }
        copied = end;
    }
    result + &script[copied..]
}

/// Where the list begins in `ALTER … ALTER COLUMN name SET (list)`.
fn start_of_options(statement: &Statement, script: &[u8]) -> Option<usize> {
    let pieces = &statement.pieces;
    let open = pieces.iter().position(|(piece, _)| *piece == Piece::Open)?;
    let [(_, verb), .., (_, column), _, (_, set)] = &pieces[..open] else { return None };
    let words = [verb, column, set].map(|span| span.of(script));
    let is_it = words == [&b"ALTER"[..], b"COLUMN", b"SET"] && pieces.last()?.0 == Piece::Close;
    is_it.then_some(pieces[open].1.end as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_servers_own_option_is_removed() {
        let set = |list| format!("ALTER TABLE ONLY s.\"t (\" ALTER COLUMN a SET ({list});\n");
        let dump = |sql: &str| format!("--\n\\restrict 1a\n{sql}\\unrestrict 1a\n");
        assert_eq!(removed(dump(&set("pg_attver=7"))), dump(";\n"));
        assert_eq!(removed(set("pg_attver=7, n_distinct=-0.5")), set("n_distinct=-0.5"));
        let comment = format!("COMMENT ON TABLE t IS ';\n{}';", set("pg_attver=7"));
        assert_eq!(removed(comment.clone()), comment);
    }
}
