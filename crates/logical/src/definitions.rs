//! SQL that gives one server the database and the schema of another, whatever their versions.

use postgres_protocol::escape::{escape_identifier, escape_literal};
use serde_json::Value;

/// The statement for a database like this row of `pg_database`, whose encoding is a name.
pub fn create_database(name: &str, like: &Value) -> String {
    let text = |field: &str| like[field].as_str().map(escape_literal);
    // PostgreSQL 17 has renamed the column.
    let locale = text("datlocale").or_else(|| text("daticulocale")).unwrap_or_default();
    let provider = match like["datlocprovider"].as_str() {
        Some("i") => format!("LOCALE_PROVIDER icu ICU_LOCALE {locale}"),
        Some("b") => format!("LOCALE_PROVIDER builtin BUILTIN_LOCALE {locale}"),
        _ => "LOCALE_PROVIDER libc".to_owned(),
    };
    let [encoding, collate, ctype] =
        ["encoding", "datcollate", "datctype"].map(|field| text(field).unwrap_or_default());
    format!(
        "CREATE DATABASE {} TEMPLATE template0 ENCODING {encoding} LC_COLLATE {collate} LC_CTYPE {ctype} {provider}",
        escape_identifier(name)
    )
}

/// A dump without its commands for psql, and without a setting that PostgreSQL 15 and 16 lack.
pub fn without_psql(script: &str) -> String {
    let key = script.lines().find_map(|line| line.strip_prefix("\\restrict ")).unwrap_or_default();
    [
        format!("\n\\restrict {key}\n"),
        format!("\n\\unrestrict {key}\n"),
        "\nSET transaction_timeout = 0;\n".into(),
    ]
    .iter()
    .fold(script.to_owned(), |script, line| script.replacen(line, "\n", 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_function_keeps_text_that_looks_like_a_command_for_psql() {
        let script = "--\n\\restrict k\nAS $$\n\\unrestrict x\n$$;\n\\unrestrict k\n";
        assert_eq!(without_psql(script), "--\nAS $$\n\\unrestrict x\n$$;\n");
    }
}
