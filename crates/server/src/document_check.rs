//! Checks a cluster document without a cluster, and without PostgreSQL.

use anyhow::{Result, ensure};
use quorate_core::document::Document;

use crate::{hidden_values, text_file};

/// Reads a document. The error has one line for each problem.
pub fn check(text: &str) -> Result<Document> {
    let mut document = text_file::document(text)?;
    let mut problems = hidden_values::restore(&mut document, &Document::default());
    problems.extend(document.validate());
    let mut problems: Vec<String> = problems.iter().map(ToString::to_string).collect();
    for (name, value) in &document.postgresql {
        let rejected = quorate_postgres::check_setting_anywhere(name, value).err();
        problems.extend(rejected.map(|error| format!("in [postgresql]: {error}")));
    }
    ensure!(problems.is_empty(), "{}", problems.join("\n"));
    Ok(document)
}
