//! A table with each row's statement on a line of its own.

use quorate_core::human_readable::table;
use quorate_core::visible;

/// An empty cell becomes a dash, except in the last column.
pub(super) fn statement_table<'a>(
    columns: &[&str],
    rows: impl Iterator<Item = (Vec<String>, Option<&'a str>)>,
) -> String {
    let headings = columns.iter().map(|it| it.to_uppercase()).collect();
    let (mut rows, statements): (Vec<Vec<String>>, Vec<_>) =
        [(headings, None)].into_iter().chain(rows).unzip();
    for cell in
        rows.iter_mut().flat_map(|row| row.iter_mut().rev().skip(1)).filter(|it| it.is_empty())
    {
        cell.push('-');
    }
    let mut lines = Vec::new();
    for (line, statement) in table(&rows).lines().zip(statements) {
        lines.push(line.to_owned());
        if let Some(statement) = statement {
            let words: Vec<&str> = statement.split_ascii_whitespace().collect();
            lines.push(format!("    {}", visible::line(&words.join(" "))));
        }
    }
    lines.join("\n")
}
