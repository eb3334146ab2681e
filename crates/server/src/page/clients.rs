//! The section about the clients of all gateways. Pure.

use maud::{Html, html};
use quorate_api::clients::{COLUMNS, ClientsReport, Row};

use super::limits::CLIENTS_SHOWN_MAX;
use crate::markup::{Head, Level, head, tag, wide};

/// The name of the view, and the ID of its section.
pub(super) const NAME: &str = "clients";

/// `report` is `None` if it was not ready in time.
pub(super) fn clients(report: Option<&ClientsReport>, shows_statements: bool) -> Html {
    let Some(report) = report else {
        return html! { p { "This node could not list the clients in time." } };
    };
    let rows = report.clients.len() + report.other_processes.len();
    let headings: Vec<Head> = COLUMNS.into_iter().chain(["Locks"]).map(Head::Text).collect();
    let table = html! { table {
        (head(&headings))
        @for each in report.rows().take(CLIENTS_SHOWN_MAX) { (row(&each, shows_statements)) }
    } };
    html! {
        @for (node, problem) in &report.problems {
            p { (tag(Level::Warning, "incomplete")) " " b { (node) } ": " (problem) }
        }
        p {
            (report.summary()) "."
            @if !shows_statements {
                " " a href="/page/login" { "Log in" } " to see their statements."
            }
        }
        @if rows > 0 { (wide("Clients of all gateways", &table)) }
        @if rows > CLIENTS_SHOWN_MAX {
            p.soft {
                (rows - CLIENTS_SHOWN_MAX) " more do not fit here: " code { "quorate clients" }
                " lists them."
            }
        }
    }
}

fn row(row: &Row<'_>, shows_statements: bool) -> Html {
    html! { tbody {
        tr {
            @for (label, cell) in COLUMNS.iter().zip(&row.cells) {
                td data-label=(label) { @if cell.is_empty() { "—" } @else { (cell) } }
            }
            td data-label="Locks" {
                @if let Some(text) = &row.waits_for { (tag(Level::Notice, text)) " " }
                @if let Some(text) = &row.blocks { (tag(Level::Warning, text)) }
            }
        }
        @if shows_statements { @if let Some(statement) = row.statement {
            tr.statement {
                td data-label="Statement" colspan=(COLUMNS.len() + 1) { code { (statement) } }
            }
        } }
    } }
}
