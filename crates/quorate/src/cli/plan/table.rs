//! `quorate plan quorum --table`: the calculator for a table of the running cluster.

use anyhow::Result;
use quorate_advisor::plan::quorum::{Quorum, Verdict, judge};
use quorate_advisor::plan_text::text::section;
use quorate_api::tables::TableStatus;
use quorate_core::tables::TableKind;
use serde::Serialize;

use super::super::api_client::Failure;
use super::super::{Global, tables};
use super::refused;

/// The verdict for a table's N, W and R, and its state.
#[derive(Serialize)]
pub struct Explained {
    table: String,
    /// The requests that work with the nodes that answer now.
    now: String,
    /// The requests that work after the loss of one more node.
    next_loss: String,
    quorum: Quorum,
    /// Whether every read sees every confirmed write.
    strong: bool,
    /// The arithmetic, in sentences.
    because: Vec<String>,
}

pub(crate) async fn explain(global: &Global, name: &str) -> Result<Explained> {
    let Some(table) = tables::fetch(global).await?.tables.remove(name) else {
        let because =
            format!("there is no table {name:?}: `quorate tables status` lists the tables");
        return Err(Failure::Refused(because).into());
    };
    let quorum = Quorum { nodes: table.n, read: table.r, write: table.w, down: 0 };
    let Verdict { strong, mut because, .. } = judge(quorum).map_err(refused)?;
    // The calculator's remaining sentences describe node losses, and ignore read repair.
    because.truncate(2);
    if table.sloppy {
        because
            .push("Sloppy: hints count toward W, so a read can miss a confirmed write.".to_owned());
    }
    Ok(Explained {
        table: name.to_owned(),
        now: without(&table, table.down),
        next_loss: without(&table, table.n.min(table.down + 1)),
        quorum,
        strong: strong && !table.sloppy,
        because,
    })
}

pub fn picture(explained: &Explained) -> String {
    let Explained { table, now, next_loss, quorum, strong, because } = explained;
    let state = [format!("Now: {now}"), format!("After one more lost node: {next_loss}")];
    let reads = if *strong { "strong" } else { "EVENTUAL" };
    format!("{table} · {quorum} · {reads}\n{}{}", section("State", &state), section("Why", because))
}

/// Describes reads and writes of items that lack this many copies.
fn without(table: &TableStatus, down: u8) -> String {
    let (left, n) = (table.n - down, table.n);
    let least = if down == 0 { "" } else { "at least " };
    let reads = match left {
        0 => "Reads FAIL",
        _ if left >= table.read_needs() => "Reads work",
        _ if table.w == n && table.kind != TableKind::Conditional => {
            "Reads FAIL unless they accept old values (x-quorate-r: 1 and a lower x-quorate-w)"
        }
        _ => "Reads FAIL unless they accept old values (x-quorate-r: 1)",
    };
    let writes = match left {
        _ if left >= table.w => "Writes work",
        0 if table.kind == TableKind::KeepAll => "Writes FAIL",
        _ if table.sloppy => "Writes work, but only with hints",
        _ => "Writes FAIL",
    };
    let loss = match down >= table.w {
        _ if table.sloppy => "A confirmed write may be on one disk only",
        true => "Confirmed writes may be lost if the missing disks never return",
        false => "No confirmed write is lost",
    };
    format!("every item has {least}{left} of {n} copies. {reads}. {writes}. {loss}.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_second_lost_copy_stops_a_strict_table_but_not_a_sloppy_one() {
        let (kind, items, bytes) = (TableKind::Latest, 0, 0);
        let strict = TableStatus {
            kind,
            n: 3,
            w: 2,
            r: 2,
            sloppy: false,
            down: 0,
            items,
            bytes,
            indexes: [].into(),
            restore: None,
        };
        assert!(
            without(&strict, 1).ends_with("Reads work. Writes work. No confirmed write is lost.")
        );
        assert!(without(&strict, 2).contains("Writes FAIL. Confirmed writes may be lost"));
        // Read repair must reach W copies.
        assert!(without(&TableStatus { w: 3, ..strict.clone() }, 1).contains("Reads FAIL"));
        let sloppy = TableStatus { r: 1, sloppy: true, ..strict };
        assert!(without(&sloppy, 2).contains("Reads work. Writes work, but only with hints."));
    }
}
