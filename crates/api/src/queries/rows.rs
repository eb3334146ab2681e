//! The report as tables, the same in the terminal and on the page.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::NodeId;
use quorate_core::human_readable::{bytes, clock, seconds};

use super::{OpenTransaction, Order, QueriesReport, Statement};

/// The headings of [`QueriesReport::cells`].
pub const STATEMENT_COLUMNS: [&str; 13] = [
    "Share",
    "Time",
    "Calls",
    "Mean",
    "Rows",
    "Read",
    "Uncached",
    "Temp",
    "WAL",
    "Nodes",
    "Database",
    "Role",
    "Application",
];

/// The headings of [`OpenTransaction::cells`].
pub const TRANSACTION_COLUMNS: [&str; 7] =
    ["Age", "State", "Waits for", "Process", "Database", "Role", "Application"];

impl QueriesReport {
    /// A text for each of [`STATEMENT_COLUMNS`], which may be empty.
    pub fn cells(&self, statement: &Statement, by: Order) -> [String; STATEMENT_COLUMNS.len()] {
        let cost = statement.cost;
        let size = |n| if n == 0 { String::new() } else { bytes(n) };
        [
            format!("{:.0} %", 100.0 * cost.by(by) as f64 / self.total.by(by).max(1) as f64),
            time(cost.time_us),
            cost.calls.to_string(),
            time(cost.time_us / cost.calls.max(1)),
            cost.rows.to_string(),
            size(cost.read_bytes),
            size(cost.uncached_bytes),
            size(cost.temp_bytes),
            size(cost.wal_bytes),
            list(&statement.nodes),
            statement.database.clone(),
            statement.role.clone(),
            list(&statement.applications),
        ]
    }

    /// Such as `since 2026-11-30 18:03 UTC on n1, n2`.
    pub fn period(&self) -> String {
        let minute = |at| clock(at).rsplit_once(':').map(|it| it.0.to_owned()).unwrap_or_default();
        let minutes = self.since.iter().map(|(node, at)| (*node, minute(*at))).collect();
        let parts = by_text(&minutes).map(|(at, nodes)| format!("since {at} UTC on {nodes}"));
        Vec::from_iter(parts).join("; ")
    }

    /// Each way to enable `pg_stat_statements` once, after the nodes that need it.
    pub fn remedies(&self) -> Vec<String> {
        by_text(&self.disabled).map(|(text, nodes)| format!("{nodes}: {text}")).collect()
    }
}

impl OpenTransaction {
    /// A text for each of [`TRANSACTION_COLUMNS`], which may be empty.
    pub fn cells(&self) -> [String; TRANSACTION_COLUMNS.len()] {
        let Self { node, pid, .. } = self;
        [
            seconds(Duration::from_millis(self.age_ms)),
            self.state.clone(),
            self.wait_event.clone(),
            if *pid == 0 { node.to_string() } else { format!("{node}/{pid}") },
            self.database.clone(),
            self.role.clone(),
            self.application.clone(),
        ]
    }
}

fn by_text(texts: &BTreeMap<NodeId, String>) -> impl Iterator<Item = (&String, String)> {
    let mut nodes = BTreeMap::<_, Vec<_>>::new();
    for (node, text) in texts {
        nodes.entry(text).or_default().push(node);
    }
    nodes.into_iter().map(|(text, nodes)| (text, list(nodes)))
}

fn list(items: impl IntoIterator<Item = impl ToString>) -> String {
    Vec::from_iter(items.into_iter().map(|it| it.to_string())).join(", ")
}

fn time(us: u64) -> String {
    match us {
        0..1000 => format!("{:.2} ms", us as f64 / 1000.0),
        1000..10_000 => format!("{:.1} ms", us as f64 / 1000.0),
        _ => seconds(Duration::from_micros(us)),
    }
}
