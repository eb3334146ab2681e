//! Recognizes DDL after which prepared statements may take or return other types, or reach other code.

use quorate_wire::sql::{Script, Statement, Verb, statements};

use crate::limits;
use crate::transaction::statements::contains;

/// Each statement that changes a definition has one of these words.
const VERBS: [&str; 4] = ["create", "alter", "drop", "import"];

/// Objects that other sessions do not see, or that have neither code nor columns.
const PASSIVE: [&str; 10] = [
    "temp",
    "temporary",
    "index",
    "unique",
    "role",
    "user",
    "database",
    "statistics",
    "publication",
    "default",
];

/// Whether a text may be such DDL. `readable`: the lexer understands the client's strings.
pub(crate) fn defines(script: &Script, sql: &[u8], readable: bool) -> bool {
    let may_define = script.statements > 1 || matches!(script.first, Verb::Ddl | Verb::Do);
    if !may_define || !VERBS.iter().any(|verb| contains(sql, verb.as_bytes())) {
        return false;
    }
    // The gateway sees only the beginning of a longer text.
    let is_whole = sql.len() + 1 < limits::QUERY_SEEN;
    let all = (readable && is_whole).then(|| statements(sql)).flatten();
    all.is_none_or(|all| all.iter().any(|one| is_definition(one, sql)))
}

fn is_definition(statement: &Statement, sql: &[u8]) -> bool {
    let is =
        |word: &[u8], any: &[&str]| any.iter().any(|w| word.eq_ignore_ascii_case(w.as_bytes()));
    let mut words = statement.pieces.iter().map(|(_, span)| span.of(sql));
    let verb = words.next().unwrap_or_default();
    let object = words.find(|word| !is(word, &["global", "local"])).unwrap_or_default();
    let is_passive = is(object, &PASSIVE) || is(verb, &["drop"]) && is(object, &["table"]);
    is(verb, &["do"]) || is(verb, &VERBS) && !is_passive
}

#[cfg(test)]
mod tests {
    use quorate_wire::sql::{Options, classify};

    use super::*;

    #[test]
    fn only_some_statements_may_change_others() {
        let long = format!("DROP TABLE t; /*{}*/", " ".repeat(limits::QUERY_SEEN));
        for (sql, expected) in [
            ("BEGIN; INSERT INTO t VALUES ('; CREATE VIEW'); COMMIT", false),
            ("GRANT SELECT ON t TO app; TRUNCATE t; COMMENT ON TABLE t IS ''", false),
            ("CREATE UNIQUE INDEX ON t (a); DROP TABLE t", false),
            ("CREATE LOCAL TEMP TABLE t (id serial)", false),
            ("create unlogged table t (a int DEFAULT now())", true),
            ("GRANT a TO b; ALTER TABLE t ALTER a TYPE text", true),
            ("CREATE OR REPLACE FUNCTION f() RETURNS int RETURN 1", true),
            ("DO $$ BEGIN ALTER TABLE t ADD b int; END $$", true),
            ("DROP TABLE t; SELECT 'open", true),
            (&long, true),
        ] {
            let script = classify(sql.as_bytes(), &Options::default());
            assert_eq!(defines(&script, sql.as_bytes(), true), expected, "{sql:.80}");
        }
    }
}
