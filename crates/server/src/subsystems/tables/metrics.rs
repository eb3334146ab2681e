//! Metrics of quorum tables. The metrics appear once the cluster has switched quorum tables on.

use std::fmt;

use quorate_api::tables::Status;

use crate::exposition::{Out, gauge};

pub(crate) fn encode(status: &Status, out: &mut Out<'_>) -> fmt::Result {
    let tables =
        || status.tables.iter().map(|(name, table)| (vec![("table", name.as_str())], table));
    out.all(
        &gauge(
            "quorate_table_copies_down",
            "Highest number of lost or unreachable copies of any one item.",
        ),
        tables().map(|(labels, table)| (labels, f64::from(table.down))),
    )?;
    out.all(
        &gauge("quorate_table_items", "Items of a quorum table."),
        tables().map(|(labels, table)| (labels, table.items as f64)),
    )?;
    out.all(
        &gauge("quorate_tables_hints", "Hints: writes that other nodes keep for this node."),
        status.nodes.keys().map(|n| (vec![("node", n.as_str())], status.hints_for(*n) as f64)),
    )?;
    let help = "Problems that `quorate tables status` lists.";
    out.one(&gauge("quorate_tables_problems", help), status.problems.len() as f64)
}
