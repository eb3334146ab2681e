//! The view "Database": what loads PostgreSQL, on all nodes. Pure.

mod sessions;
mod statements;
mod tables;

use std::ops::Range;

use maud::{Html, html};
use quorate_api::database::DatabaseReport;
use quorate_api::queries::QueriesReport;

use crate::markup::{Head, Level, head, prose, tag, wide};

/// The name of the view.
pub(super) const NAME: &str = "database";
/// The IDs and headings of its sections.
pub(super) const SECTIONS: [(&str, &str); 4] = [
    ("db-sessions", "Active sessions"),
    ("db-transactions", "Open transactions"),
    ("db-statements", "Costly statements"),
    ("db-tables", "Tables"),
];
/// Rows of each table.
const ROWS_MAX: usize = 10;

/// What the view shows.
#[derive(Debug, Default)]
pub(crate) struct Reports {
    pub load: DatabaseReport,
    /// With the statements' text.
    pub queries: QueriesReport,
}

/// The content of each of [`SECTIONS`]. `reports` is `None` if they were not ready in time.
pub(super) fn contents(
    reports: Option<&Reports>,
    shows_statements: bool,
) -> [Html; SECTIONS.len()] {
    let Some(Reports { load, queries }) = reports else {
        return SECTIONS.map(|_| html! { p { "This node could not ask the others in time." } });
    };
    let mut problems = queries.problems.clone();
    problems.extend(load.problems.clone());
    let first = html! {
        @for (node, problem) in &problems {
            p { (tag(Level::Warning, "incomplete")) " " b { (node) } ": " (prose(problem)) }
        }
        (sessions::sessions(load))
    };
    [
        first,
        statements::transactions(queries, shows_statements),
        statements::statements(queries, shows_statements),
        tables::tables(load),
    ]
}

/// A table whose columns in a range have figures. A row may have a statement below it.
fn listing<'a, const N: usize>(
    label: &str,
    (columns, figures): ([&'static str; N], Range<usize>),
    rows: impl Iterator<Item = ([String; N], Option<&'a String>)>,
) -> Html {
    let heading =
        |(at, name)| if figures.contains(&at) { Head::Figure(name) } else { Head::Text(name) };
    let table = html! { table.listing {
        (head(&Vec::from_iter(columns.into_iter().enumerate().map(heading))))
        @for (cells, statement) in rows { tbody {
            tr { @for (at, cell) in cells.iter().enumerate() {
                td class=[figures.contains(&at).then_some("n")] data-label=(columns[at]) {
                    @if cell.is_empty() { "—" } @else { (cell) }
                }
            } }
            @if let Some(statement) = statement {
                tr.statement { td data-label="Statement" colspan=(N) { code { (statement) } } }
            }
        } }
    } };
    wide(label, &table)
}
