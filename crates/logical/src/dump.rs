//! Splits the SQL that `pg_restore` writes into its objects.

use quorate_wire::sql::statements;

/// What `pg_restore` writes before each object.
const HEADER: &str = "\n--\n-- Name: ";

/// One object, with a title such as `by_name; Type: INDEX; Schema: public; Owner: app`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entry<'a> {
    /// Not quoted.
    pub name: &'a str,
    /// Such as `TABLE` or `INDEX ATTACH`.
    pub kind: &'a str,
    /// Not quoted. `-` if it has none.
    pub schema: &'a str,
    /// Its statements.
    pub sql: &'a str,
}

/// The statements that prepare the session, and the objects. A header counts only between two
/// statements: in a function's body or a comment, it is an owner's text, which must not become SQL.
pub fn entries(script: &str) -> (&str, Vec<Entry<'_>>) {
    let Some(all) = statements(script.as_bytes()) else { return (script, Vec::new()) };
    let is_between = |at: &usize| {
        let next = all.partition_point(|it| it.span.end as usize <= *at);
        all.get(next).is_none_or(|it| it.span.start as usize > *at)
    };
    let starts = script.match_indices(HEADER).map(|(at, _)| at).filter(is_between);
    let bounds: Vec<_> = starts.chain([script.len()]).collect();
    let found = bounds.windows(2).map(|it| entry(&script[it[0] + HEADER.len()..it[1]]));
    (&script[..bounds[0]], found.collect())
}

fn entry(text: &str) -> Entry<'_> {
    let (title, sql) = text.split_once('\n').unwrap_or((text, ""));
    let (name, rest) = title.split_once("; Type: ").unwrap_or((title, ""));
    let (kind, rest) = rest.split_once("; Schema: ").unwrap_or((rest, "-"));
    let schema = rest.split("; Owner: ").next().unwrap_or(rest);
    Entry { name, kind, schema, sql: sql.trim_start_matches("--\n").trim_start() }
}

impl std::fmt::Display for Entry<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.kind.to_lowercase(), self.name)?;
        match self.schema {
            "-" => Ok(()),
            schema => write!(f, " in schema {schema}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn an_owners_text_never_begins_an_object(text in "(\n--\n-- Name: |; Type: |[a;'\"$\\\\ä\n-]){0,12}") {
            let comment = format!("COMMENT ON EXTENSION e IS '{}';\n", text.replace('\'', "''"));
            let script = format!(
                "SET a = 1;{HEADER}EXTENSION e; Type: COMMENT; Schema: -; Owner: \n--\n\n{comment}\
                 {HEADER}i; Type: INDEX; Schema: public; Owner: app\n--\n\nCREATE INDEX i;"
            );
            let (first, found) = entries(&script);
            let found: Vec<_> = found.iter().map(|it| (it.to_string(), it.sql)).collect();
            prop_assert_eq!(first, "SET a = 1;");
            prop_assert_eq!(found, [
                ("comment EXTENSION e".to_owned(), comment.as_str()),
                ("index i in schema public".to_owned(), "CREATE INDEX i;"),
            ]);
            prop_assert!(text.starts_with(entries(&text).0));
        }
    }
}
