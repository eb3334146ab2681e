//! The sections about open transactions and costly statements.

use maud::{Html, html};
use quorate_api::queries::{Order, QueriesReport, STATEMENT_COLUMNS, TRANSACTION_COLUMNS};

use super::{ROWS_MAX, listing};
use crate::markup::{Level, prose, tag};

/// So many of [`STATEMENT_COLUMNS`] have figures.
const FIGURES: usize = 9;

pub(super) fn transactions(report: &QueriesReport, shows_text: bool) -> Html {
    if report.transactions.is_empty() {
        return html! { p { "No node has reported a transaction that is older than two seconds." } };
    }
    let rows =
        report.transactions.iter().map(|it| (it.cells(), it.text.as_ref().filter(|_| shows_text)));
    html! {
        (listing("The oldest transactions", (TRANSACTION_COLUMNS, 0..1), rows))
        p.soft {
            "An old transaction keeps its locks, and can keep vacuum from removing rows. On a standby, it \
             can delay replay. " a href="/page/clients" { "Clients" } " shows its address, and whom it blocks."
        }
    }
}

pub(super) fn statements(report: &QueriesReport, shows_text: bool) -> Html {
    html! {
        @for remedy in report.remedies() { p { (tag(Level::Notice, "off")) " " (prose(&remedy)) "." } }
        @if !report.since.is_empty() {
            p {
                "Statements that have succeeded " (report.period()) ", by their time."
                @if !shows_text { " " a href="/page/login" { "Log in" } " to see their text." }
            }
            (costliest(report, Order::Time, shows_text))
            @for by in [Order::Calls, Order::Reads, Order::Wal] {
                details id={ "db-by-" (by.word()) } {
                    summary { "By " (by.word()) @if by == Order::Wal { ", which makes standbys lag" } }
                    (costliest(report, by, shows_text))
                }
            }
            p.soft { "For a shorter time, or one node: " code { "quorate queries --minutes 5" } "." }
        }
    }
}

fn costliest(report: &QueriesReport, by: Order, shows_text: bool) -> Html {
    let top = report.top(by, ROWS_MAX);
    if top.is_empty() {
        return html! { p { "None." } };
    }
    let rows =
        top.into_iter().map(|it| (report.cells(it, by), it.text.as_ref().filter(|_| shows_text)));
    listing(&format!("Statements by {}", by.word()), (STATEMENT_COLUMNS, 0..FIGURES), rows)
}
