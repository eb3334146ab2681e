//! The section about the most scanned tables, those in need of vacuum, and the largest.

use maud::{Html, html};
use quorate_api::database::{DatabaseReport, Table, TableOrder};
use quorate_core::human_readable::bytes;

use super::{ROWS_MAX, listing};
use crate::markup::{Level, count, moment, ms, tag};

pub(super) fn tables(report: &DatabaseReport) -> Html {
    let oldest = report.nodes.values().flat_map(|it| &it.tables).map(|it| it.read_at).min();
    html! {
        @for (name, node) in report.nodes.iter().filter(|(_, it)| it.unread_databases > 0) {
            p {
                (tag(Level::Notice, "incomplete")) " " b { (name) } " has yet to read "
                (node.unread_databases) " of its databases."
            }
        }
        (scanned(report))
        (unvacuumed(report))
        (largest(report))
        @if let Some(at) = oldest { p.soft {
            "The oldest of these figures is from " (moment(at)) " UTC. Scans count on all nodes, since each \
             one's last reset of statistics. Only the writer counts dead rows and vacuums."
        } }
    }
}

fn scanned(report: &DatabaseReport) -> Html {
    let columns = ["Table", "Database", "Scanned rows", "Scans", "Rows per scan", "Index scans"];
    let cells = |it: Table| {
        let each = count(it.scanned_rows / it.scans.max(1));
        [
            name(&it),
            it.database,
            count(it.scanned_rows),
            count(it.scans),
            each,
            count(it.index_scans),
        ]
    };
    let heading = "Read in sequence most: frequent scans of many rows may lack an index";
    part(heading, columns, report.top(TableOrder::Scans, ROWS_MAX), cells)
}

fn unvacuumed(report: &DatabaseReport) -> Html {
    let columns = ["Table", "Database", "Dead rows", "Share", "Last vacuum", "Autovacuum"];
    let cells = |it: Table| {
        let share = 100.0 * it.dead_rows as f64 / (it.dead_rows + rows(&it)) as f64;
        let age = it.vacuumed_at.max(it.autovacuumed_at).map(|at| report.at.saturating_sub(at));
        let last = age.map(|age| format!("{} ago", ms(age))).unwrap_or_default();
        let autovacuum = if it.has_autovacuum { "on" } else { "off" }.to_owned();
        [name(&it), it.database, count(it.dead_rows), format!("{share:.0} %"), last, autovacuum]
    };
    part("Most in need of vacuum", columns, report.top(TableOrder::DeadRows, ROWS_MAX), cells)
}

fn largest(report: &DatabaseReport) -> Html {
    let columns = ["Table", "Database", "Size", "Of that, indexes", "Estimated rows"];
    let cells = |it: Table| {
        let (size, rows) = (bytes(it.by(TableOrder::Size)), count(rows(&it)));
        [name(&it), it.database, size, bytes(it.index_bytes), rows]
    };
    part("Largest", columns, report.top(TableOrder::Size, ROWS_MAX), cells)
}

fn part<const N: usize>(
    heading: &str,
    columns: [&'static str; N],
    tables: Vec<Table>,
    cells: impl Fn(Table) -> [String; N],
) -> Html {
    html! {
        h3 { (heading) }
        @if tables.is_empty() { p { "None is known." } } @else {
            (listing(heading, (columns, 2..N), tables.into_iter().map(|it| (cells(it), None))))
        }
    }
}

fn name(table: &Table) -> String {
    let part = |it: &String| if it.contains('.') { format!("{it:?}") } else { it.clone() };
    [&table.schema, &table.name].map(part).join(".")
}

/// A new writer counts live rows from 0, until the table's next analysis.
fn rows(table: &Table) -> u64 {
    table.live_rows.max(table.planned_rows.saturating_sub(table.dead_rows))
}
