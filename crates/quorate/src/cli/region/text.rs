//! The text output of `quorate region`.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_api::regions::{Conflict, KEEP_BOTH, ParkedRow, RegionSchemasChecked};
use quorate_core::backup::utc;
use quorate_core::because::list;
use quorate_core::human_readable::seconds;
use quorate_core::limits::REGION_CLOCK_SKEW_MS;
use quorate_core::region::{PeerReport, RegionReport, RegionStage, Removal};
use quorate_regions::rules::unique;
use serde_json::Value;

/// `quorate region status`.
pub fn status(report: &RegionReport) -> String {
    let stage = match report.stage {
        RegionStage::Starting => "starting",
        RegionStage::Joining => "still copying tables, no writes yet",
        RegionStage::Active if report.schemas.as_ref().is_some_and(|it| it.is_holding) => {
            "holds writes during a migration"
        }
        RegionStage::Active => "takes writes",
        RegionStage::Removed => "REMOVED by the other regions, takes no writes",
    };
    let mut lines = vec![format!("region {}, database {}: {stage}", report.name, report.database)];
    lines.extend(report.problem.iter().map(|problem| format!("PROBLEM: {problem}")));
    lines.extend(report.finishing.clone());
    lines.extend(unfilled_views(report).map(|problem| format!("PROBLEM: {problem}")));
    lines.extend(report.peers.iter().map(|(name, peer)| stream(name, peer)));
    lines.extend(report.removed.iter().map(|(name, it)| removal(name, it)));
    lines.push(String::new());
    lines.extend(report.schemas.iter().map(|schemas| {
        let migration = if schemas.is_migrating { "; a migration is under way" } else { "" };
        let (names, region, changes) = (list(&schemas.names), &schemas.region, schemas.changes);
        format!("schema {names}: changed only in {region}, last change {changes}{migration}")
    }));
    lines.extend(report.differences.values().flatten().map(|it| format!("DIFFERENCE: {it}")));
    lines.extend(rules(&report.tables));
    lines.extend(report.refused.values().map(|why| format!("TABLE RULE NOT IN FORCE: {why}")));
    if !report.local_tables.is_empty() {
        lines.push(format!("not exchanged: {}", list(&report.local_tables)));
    }
    lines.push(String::new());
    let RegionReport { conflicts_today, conflicts_open, parked, .. } = report;
    lines.push(format!(
        "conflicts in the last 24 hours: {conflicts_today}; open conflicts: {conflicts_open}; parked \
         rows: {parked}"
    ));
    lines.extend(report.key_collisions.iter().map(|(table, n)| {
        format!("KEYS THAT TWO REGIONS HAVE INSERTED into {table}, perhaps from a sequence: {n}")
    }));
    lines.extend(
        report
            .orphans
            .iter()
            .map(|(key, n)| format!("rows that violate the foreign key {key}: {n}")),
    );
    printable(&lines)
}

/// The materialized views that a join has left unreadable, with the remedy.
pub fn unfilled_views(report: &RegionReport) -> Option<String> {
    let problem = format!(
        "the join could not fill {}: run REFRESH MATERIALIZED VIEW in this region, which shows the cause",
        list(&report.unfilled_views)
    );
    (!report.unfilled_views.is_empty()).then(|| printable(&[problem]))
}

/// `quorate region check`.
pub fn checked(checked: &RegionSchemasChecked) -> String {
    let mut lines = rules(&checked.tables);
    lines.push(String::new());
    lines.extend(checked.notes.iter().map(|note| format!("NOTE: {note}")));
    lines.extend(checked.obstacles.iter().map(|obstacle| format!("OBSTACLE: {obstacle}")));
    if checked.obstacles.is_empty() {
        lines.push("no obstacles".to_owned());
    }
    printable(&lines)
}

fn rules(tables: &BTreeMap<String, String>) -> Vec<String> {
    let width = tables.keys().map(|table| table.chars().count()).max().unwrap_or_default();
    tables.iter().map(|(table, rule)| format!("{table:width$}  {rule}")).collect()
}

/// The streams, while a command waits.
pub fn progress(report: &RegionReport) -> String {
    let streams = report.peers.iter().map(|(name, peer)| stream(name, peer));
    let lines: Vec<_> =
        report.problem.iter().chain(&report.finishing).cloned().chain(streams).collect();
    if lines.is_empty() { "starting".to_owned() } else { printable(&lines) }
}

fn stream(name: &str, peer: &PeerReport) -> String {
    let time = |ms: u64| seconds(Duration::from_millis(ms));
    let mut facts = vec![
        peer.lag_ms.map_or("connecting".to_owned(), |ms| format!("replication lag {}", time(ms))),
    ];
    if let Some(ms) = peer.clock_ahead_ms.filter(|ms| ms.unsigned_abs() > REGION_CLOCK_SKEW_MS) {
        let way = if ms > 0 { "ahead" } else { "behind" };
        facts.push(format!("its clock is {} {way}", time(ms.unsigned_abs())));
    }
    if peer.tables_to_copy > 0 {
        facts.push(format!("tables to copy: {}", peer.tables_to_copy));
    }
    if peer.rows_read > 0 {
        facts.push(format!("rows read: {}", peer.rows_read));
    }
    facts.extend(peer.compared_at.map(|at| match peer.repaired {
        0 => format!("no differences at {}", utc(at)),
        rows => format!("rows repaired at {}: {rows}", utc(at)),
    }));
    facts.extend(peer.problem.iter().map(|problem| format!("STOPPED, trying again: {problem}")));
    format!("from {name}: {}", facts.join(", "))
}

/// The confirmation prompt of `quorate region remove`.
pub fn removal_question(name: &str, heir: &str, peer: &PeerReport) -> String {
    let missing = match (&peer.problem, peer.lag_ms) {
        (None, _) => {
            format!("WARNING: {name} still answers. Stop the applications of {name} first.")
        }
        (Some(_), None) => format!("All commits of {name} may be lost."),
        (Some(_), Some(ms)) => {
            format!(
                "Commits of {name} from the last {} may be lost.",
                seconds(Duration::from_millis(ms))
            )
        }
    };
    format!(
        "{missing}\nAll regions permanently stop their streams from {name}, and {heir} will own \
         the rows of {name}."
    )
}

/// The state of a removal.
pub fn removal(name: &str, removal: &Removal) -> String {
    let Removal { heir, complete_until, is_done } = removal;
    let owns = match is_done {
        true => format!("{heir} owns the rows of {name}"),
        false => {
            format!(
                "{heir} owns the rows of {name} once all remaining regions have compared their tables"
            )
        }
    };
    let missing = complete_until.map_or(format!("All commits of {name}"), |at| {
        format!("Commits of {name} after {}", utc(at))
    });
    format!("{name} is removed: {owns}. {missing} may be missing.")
}

/// `quorate region conflicts`.
pub fn conflicts(conflicts: &[Conflict]) -> String {
    let mut lines = Vec::new();
    for conflict in conflicts {
        let Conflict { id, table_name, kind, rule, because, applied, .. } = conflict;
        let open = if conflict.state == "open" { ", OPEN" } else { "" };
        lines.push(format!(
            "conflict {id}: {table_name} ({}), {kind}{open}",
            conflict.key.join(", ")
        ));
        let local = version(&conflict.local_region, &conflict.local_at, &conflict.local_row);
        let remote = version(&conflict.remote_region, &conflict.remote_at, &conflict.remote_row);
        let (winner, loser) = if *applied { (remote, local) } else { (local, remote) };
        match kind.as_str() {
            "judged" => lines.extend([format!("  verdict {winner}"), format!("  before  {loser}")]),
            "unsent" => lines.push(format!("  unsent  {winner}")),
            "unparked" => lines.push(format!("  visible {winner}")),
            "discarded" => lines.push(format!("  deleted {loser}")),
            "unique_key" | "apply_error" => {
                lines.extend([format!("  visible {winner}"), format!("  parked  {loser}")])
            }
            _ => lines.extend([format!("  latest  {winner}"), format!("  loser   {loser}")]),
        }
        lines.push(format!("  rule    {rule}: {because}"));
    }
    if lines.is_empty() { "no conflicts".to_owned() } else { printable(&lines) }
}

/// `quorate region parked`.
pub fn parked(rows: &[ParkedRow]) -> String {
    let lines_of = |parked: &ParkedRow| {
        [
            format!("{} ({}): {}", parked.table_name, parked.key.join(", "), parked.because),
            format!("  {}", version(&parked.region, &parked.at, &parked.row)),
        ]
    };
    let mut lines: Vec<_> = rows.iter().flat_map(lines_of).collect();
    if rows.iter().any(|row| row.because == unique::explain().sentence) {
        lines.push(format!("To keep both rows, {KEEP_BOTH}."));
        lines.push("To delete a parked row instead, use --table and --discard.".to_owned());
    }
    if lines.is_empty() { "no parked rows".to_owned() } else { printable(&lines) }
}

fn version(region: &Option<String>, at: &Option<String>, row: &Value) -> String {
    let value =
        |(name, value): (&String, &Value)| format!("{name} = {}", value.as_str().unwrap_or("NULL"));
    let values = row.as_object().map(|row| row.iter().map(value).collect::<Vec<_>>().join(", "));
    match (region, at) {
        (Some(region), Some(at)) => {
            format!(
                "{region} at {}: {}",
                at.replace("+00:00", "Z"),
                values.as_deref().unwrap_or("deleted")
            )
        }
        _ => values.unwrap_or_else(|| "no row".to_owned()),
    }
}

/// Names, values and messages come from databases, also from other regions.
fn printable(lines: &[String]) -> String {
    lines.iter().map(|line| quorate_core::visible::line(line)).collect::<Vec<_>>().join("\n")
}
