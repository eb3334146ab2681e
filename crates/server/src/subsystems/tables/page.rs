//! The section about quorum tables: each table's copies, and each node's activity.

use maud::{Html, html};
use quorate_api::tables::{AREA, Status};
use quorate_core::because::list;
use quorate_core::human_readable::bytes;
use quorate_core::tables::Step;

use crate::context::Panel;
use crate::markup::Head::{Explained, Figure, Text};
use crate::markup::{Level, count, head, or_dash, prose, tag, wide};

/// The panel of a cluster that uses quorum tables.
pub(crate) fn panel(status: &Status) -> Panel {
    let items = count(status.tables.values().map(|table| table.items).sum());
    let current = status.nodes.keys().filter(|node| status.is_current(**node)).count();
    let (tables, nodes) = (status.tables.len(), status.nodes.len());
    let line = match tables {
        _ if !status.serving => "the port is closed".to_owned(),
        0 => "no tables yet".to_owned(),
        1 => format!("1 table with {items} items; {current} of {nodes} nodes are current"),
        _ => format!("{tables} tables with {items} items; {current} of {nodes} nodes are current"),
    };
    Panel { area: AREA, title: "Quorum tables", line, details: self::tables(status) }
}

/// Shows the tables, the nodes and the problems.
fn tables(status: &Status) -> Html {
    let tables = html! { table {
        (head(&[
            Text("Table"), Text("Kind"),
            Explained("N · W · R", "Copies: of each item, needed for a write, needed for a read"),
            Figure("Copies up"), Figure("Items"), Figure("Size"),
        ]))
        tbody { @for (name, table) in &status.tables { tr {
            th scope="row" data-label="Table" { (name) }
            td data-label="Kind" { (table.kind_words()) }
            td.n data-label="N · W · R" { (table.n) " · " (table.w) " · " (table.r) }
            td.n data-label="Copies up" { (table.n - table.down) }
            td.n data-label="Items" { (table.if_known(count(table.items))) }
            td.n data-label="Size" { (table.if_known(bytes(table.bytes))) }
        } } }
    } };
    let nodes = html! { table {
        (head(&[
            Text("Node"), Text("State"), Text("Address"), Figure("Partitions"),
            Explained("Hints", "Writes that other nodes keep until this node confirms them"),
        ]))
        tbody { @for (name, node) in &status.nodes { tr {
            @let level = match &node.report {
                None => Level::Warning,
                Some(_) if status.is_current(*name) => Level::Good,
                Some(_) => Level::Notice,
            };
            th scope="row" data-label="Node" { (name) }
            td data-label="State" { (tag(level, &status.activity(*name))) }
            td data-label="Address" { (or_dash(node.report.as_ref().and_then(|r| r.address.as_ref()))) }
            td.n data-label="Partitions" { (node.partitions) }
            td.n data-label="Hints" { (count(status.hints_for(*name))) }
        } } }
    } };
    html! {
        @if !status.serving {
            p { (prose("The port of quorum tables is closed: `quorate tables on` opens it.")) }
        }
        @for finding in &status.findings {
            p { (tag(finding.severity.into(), finding.severity.as_str())) " " (prose(&finding.text())) }
        }
        @for words in status.tables.iter().filter_map(|(name, table)| table.restore_words(name)) {
            p { "Quorate is " (words) "." }
        }
        @if status.step != Step::Stable {
            p { "Copies are moving. Quorate waits for " (list(&status.awaited)) "." }
        }
        @if status.tables.is_empty() { p { "There are no tables yet." } }
        @else { (wide("Quorum tables", &tables)) }
        @if status.tables.values().any(|table| !table.indexes.is_empty()) {
            (wide("Indexes of quorum tables", &indexes(status)))
        }
        (wide("Nodes of quorum tables", &nodes))
    }
}

fn indexes(status: &Status) -> Html {
    html! { table {
        (head(&[Text("Index"), Text("Table"), Text("Kind"), Text("Keys"), Text("State")]))
        tbody { @for (of, table) in &status.tables { @for (name, index) in &table.indexes { tr {
            @let [kind, keys, state] = index.words();
            @let level = if index.backfill.is_some() { Level::Notice } else { Level::Good };
            th scope="row" data-label="Index" { (name) }
            td data-label="Table" { (of) }
            td data-label="Kind" { (kind) }
            td data-label="Keys" { (keys) }
            td data-label="State" { (tag(level, &state)) }
        } } } }
    } }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_section_shows_progress_and_problems() {
        let html = super::tables(&quorate_fixture::tables()).into_string();
        for words in [
            "carts",
            "backfilling, 40 %",
            "copying, 25 % of 4",
            "unreachable",
            "waits for n2",
            "n3 does not",
        ] {
            assert!(html.contains(words), "{words}\n{html}");
        }
    }
}
