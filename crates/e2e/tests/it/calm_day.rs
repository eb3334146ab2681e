//! A cluster does no worse than PostgreSQL alone while a DBA does chores.

use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::{Result, ensure};
use quorate_e2e::binary::Binary;
use quorate_e2e::calm_day::{CalmDay, Chore, Deaths};
use quorate_e2e::needs;

#[test]
#[ignore = "alone, pg18, 3 min"]
fn chores_disturb_nobody_after_a_take_over_and_a_dead_writer_is_replaced() -> Result<()> {
    let keep = std::env::var_os("QUORATE_E2E_LOGS");
    let day = CalmDay {
        // With this seed, waits behind the vacuum do not excuse those for a blocked log.
        seed: std::env::var("QUORATE_E2E_SEED").map_or(Ok(2), |seed| seed.parse())?,
        // The last round begins before this time, and so ends after about two minutes.
        time: Duration::from_secs(100),
        binary: Binary::find()?,
        programs: needs::pg18()?,
        takes_over: true,
        deaths: Deaths::SecondHalf,
        chores: Chore::all(),
        keep: keep.unwrap_or_else(|| env!("CARGO_TARGET_TMPDIR").into()).into(),
    };
    let verdict = day.run(&AtomicBool::new(false))?;
    ensure!(verdict.is_good(), "{verdict}");
    Ok(())
}
