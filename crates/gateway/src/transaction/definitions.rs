//! Classifies DDL by its effect on the gateway's cache of the catalog.

use quorate_wire::sql::{Piece, Script, Statement, Verb, statements};

use crate::limits;
use crate::transaction::statements::contains;

/// The most that a text may change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Changes {
    /// Nothing that the gateway must know at once.
    #[default]
    Nothing,
    /// Columns of tables: prepared statements may take and return other types.
    Columns,
    /// Also functions, sequences, or objects that call functions.
    Code,
    /// Also facts that only a scan of all tables finds.
    Everything,
}

/// Each statement that changes a definition has one of these words.
const VERBS: [&str; 4] = ["create", "alter", "drop", "import"];

/// Words in a table's definition that create a sequence.
const SEQUENCES: [&str; 2] = ["serial", "identity"];
/// Parts of the names of functions for which the catalog's default values are searched.
const CALLS: [&str; 6] = ["set_config", "setseed", "advisory", "dblink", "currval", "lastval"];
/// Objects that neither run code nor have columns.
const PASSIVE: [&str; 8] =
    ["index", "unique", "role", "user", "database", "statistics", "publication", "default"];

/// The largest change that a text may make. `readable`: the lexer understands the client's strings.
pub(crate) fn changes(script: &Script, sql: &[u8], readable: bool) -> Changes {
    let may_define = script.statements > 1 || matches!(script.first, Verb::Ddl | Verb::Do);
    if !may_define || !VERBS.iter().any(|verb| contains(sql, verb.as_bytes())) {
        return Changes::Nothing;
    }
    // The gateway sees only the beginning of a longer text.
    let is_whole = sql.len() + 1 < limits::QUERY_SEEN;
    let all = (readable && is_whole).then(|| statements(sql)).flatten();
    let most = |all: Vec<Statement>| all.iter().map(|one| of_statement(one, sql)).max();
    all.and_then(most).unwrap_or(Changes::Code)
}

fn of_statement(statement: &Statement, sql: &[u8]) -> Changes {
    let named = |piece: &Piece| matches!(piece, Piece::Word | Piece::Quoted);
    let names = || statement.pieces.iter().filter(|(p, _)| named(p)).map(|(_, span)| span.of(sql));
    let is =
        |word: &[u8], any: &[&str]| any.iter().any(|w| word.eq_ignore_ascii_case(w.as_bytes()));
    let has =
        |parts: &[&str]| names().any(|name| parts.iter().any(|p| contains(name, p.as_bytes())));
    let mut words = names();
    let verb = words.next().unwrap_or_default();
    if !is(verb, &["create", "alter", "drop"]) {
        let hides = is(verb, &["do", "import"]);
        return if hides { Changes::Code } else { Changes::Nothing };
    }
    let mut words = words.skip_while(|word| is(word, &["global", "local", "unlogged"])).peekable();
    let is_temporary = words.next_if(|word| is(word, &["temp", "temporary"])).is_some();
    let object = words.next().unwrap_or_default();
    let says = |first, second| {
        names().zip(names().skip(1)).any(|(a, b)| is(a, &[first]) && is(b, &[second]))
    };
    // Most reads of the catalog find only new sequences.
    let alters_sequence = says("set", "cache")
        || says("alter", "sequence") && names().any(|name| is(name, &["rename", "cache"]));
    if is(object, &PASSIVE) || is(object, &["table"]) && is(verb, &["drop"]) {
        Changes::Nothing
    } else if is(object, &["table"]) && has(&CALLS) || alters_sequence {
        Changes::Everything
    } else if !is(object, &["table"]) {
        Changes::Code
    } else if is_temporary {
        Changes::Nothing
    } else if has(&SEQUENCES) {
        Changes::Code
    } else {
        Changes::Columns
    }
}

#[cfg(test)]
mod tests {
    use quorate_wire::sql::{Options, classify};

    use super::Changes::{Code, Columns, Everything, Nothing};
    use super::*;

    #[test]
    fn only_some_statements_may_define_code() {
        let long = format!("DROP TABLE t; /*{}*/", " ".repeat(limits::QUERY_SEEN));
        for (sql, expected) in [
            ("BEGIN; INSERT INTO t VALUES ('; CREATE VIEW'); COMMIT", Nothing),
            ("GRANT SELECT ON t TO app; TRUNCATE t; COMMENT ON TABLE t IS ''", Nothing),
            ("CREATE UNIQUE INDEX ON t (a); DROP TABLE t", Nothing),
            ("CREATE LOCAL TEMP TABLE t (id serial)", Nothing),
            ("create unlogged table t (a int DEFAULT now())", Columns),
            ("GRANT a TO b; ALTER TABLE t ALTER a TYPE text", Columns),
            ("CREATE TABLE t (id BIGSERIAL)", Code),
            ("ALTER TABLE t ALTER a SET DEFAULT \"pg_try_advisory_lock\"(1)", Everything),
            ("CREATE TEMP TABLE t (a int DEFAULT lastval())", Everything),
            ("ALTER SEQUENCE a RENAME TO b", Everything),
            ("ALTER SEQUENCE a CACHE 20", Everything),
            ("ALTER TABLE t ALTER id SET CACHE 20", Everything),
            ("ALTER TABLE t ALTER id ADD GENERATED ALWAYS AS IDENTITY (CACHE 1)", Code),
            ("CREATE TEMP VIEW v AS SELECT 1", Code),
            ("CREATE OR REPLACE FUNCTION f() RETURNS int RETURN 1", Code),
            ("DO $$ BEGIN ALTER TABLE t ADD b int; END $$", Code),
            ("DROP FUNCTION f", Code),
            ("DROP TABLE t; SELECT 'open", Code),
            (&long, Code),
        ] {
            let script = classify(sql.as_bytes(), &Options::default());
            assert_eq!(changes(&script, sql.as_bytes(), true), expected, "{sql:.80}");
        }
    }
}
