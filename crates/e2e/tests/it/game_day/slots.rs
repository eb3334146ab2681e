//! Replication slots that nobody reads.

use anyhow::Result;
use quorate_e2e::Cluster;

use super::Day;

const CREATE: &str = "SELECT pg_create_logical_replication_slot('cdc', 'test_decoding')";
const NAME: (&str, &str) = ("NAME", "cdc");

fn write_megabytes(day: &Day, megabytes: u32) -> Result<()> {
    let message = "SELECT pg_logical_emit_message(true, 'pile', repeat('x', 1000000))";
    day.sql(&format!("{message} FROM generate_series(1, {megabytes})")).map(drop)
}

#[test]
fn a_consumer_stops_reading() -> Result<()> {
    let mut day = Day::begin(
        "a slot has no owner, then nears its budget, exceeds it, is dropped, and begins again",
        Cluster::of(1),
    )?;
    day.sql(CREATE)?;
    let finding = day.sees(&["slot cdc", "has no owner"])?;
    let unknown = day.runbook_of(&finding, "slot-unknown")?;
    day.run_all(&unknown, &["quorate slots", "quorate clients"])?;
    let adopt = "quorate slots adopt NAME --owner \"data team\" --consumer \"the warehouse\" \
                 --max-bytes 20GB";
    day.run(&unknown, adopt, &[NAME, ("20GB", "32MB")])?;

    write_megabytes(&day, 28)?;
    let finding = day.sees(&["slot cdc", "slot-near-budget"])?;
    let near = day.runbook_of(&finding, "slot-near-budget")?;
    day.run(&near, "quorate slots", &[])?;

    write_megabytes(&day, 8)?;
    let finding = day.sees(&["critical", "slot cdc", "more than its budget"])?;
    let over = day.runbook_of(&finding, "slot-over-budget")?;
    day.run(&over, "quorate slots adopt NAME --max-bytes 40GB", &[NAME])?;
    day.ends_well()?;

    day.run(&over, "quorate slots drop NAME", &[NAME])?;
    let finding = day.sees(&["critical", "slot cdc", "runbook slot-gap"])?;
    let gap = day.runbook_of(&finding, "slot-gap")?;
    day.sql(CREATE)?;
    day.run(&gap, "quorate slots ack NAME", &[NAME])?;
    day.ends_well()?;

    day.run(&over, "quorate slots drop NAME", &[NAME])?;
    day.run(&over, "quorate slots disown NAME", &[NAME])?;
    day.ends_well()
}
