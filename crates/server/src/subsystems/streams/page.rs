//! The streams on the web page.

use maud::html;
use quorate_api::streams::StreamReport;
use quorate_core::because::list;
use quorate_core::human_readable::bytes;

use super::AREA;
use crate::context::Panel;
use crate::markup::Head::{Explained, Figure, Text};
use crate::markup::{head, ms, or_dash, wide};

const TITLE: &str = "Change streams";

pub(super) fn panel(reports: &[StreamReport]) -> Panel {
    let line = match reports {
        [] => "The writer has not reported them.".to_owned(),
        _ => list(reports.iter().map(|it| format!("`{}`: {}", it.name, it.words()))),
    };
    let table = html! { table {
        (head(&[
            Text("stream"), Text("owner"), Text("tables"), Text("state"),
            Explained("behind", "WAL that the consumer has not confirmed"),
            Explained("late", "Age of the oldest WAL that the consumer has not confirmed"),
            Figure("budget"), Text("continues on"),
        ]))
        tbody { @for it in reports { tr {
            td { (it.name) }
            td { (it.owner) }
            td title=(it.tables.join(", ")) { (it.tables.len()) " in " (it.database) }
            td { (it.words()) }
            td.n { (or_dash(it.lag_bytes.map(bytes))) }
            td.n { (or_dash(it.lag_ms.map(ms))) }
            td.n { (bytes(it.max_bytes)) }
            td { @if it.continues_on.is_empty() { "no standby" } @else { (list(&it.continues_on)) } }
        } } }
    } };
    let details = html! {
        @if reports.is_empty() { p { (line) } } @else { (wide(TITLE, &table)) }
    };
    Panel { area: AREA, title: "Streams", line, details }
}
