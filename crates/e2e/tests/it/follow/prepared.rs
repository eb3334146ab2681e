//! A follower's copy keeps the transactions that are prepared while it runs.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, anyhow, ensure};
use quorate_e2e::wire::Session;
use quorate_e2e::{Scenario, limits, needs};

use super::{Pair, lead, logged, run, sql, start_follower_with};
use crate::major_version::running;

const PLACES: usize = 200;

#[test]
#[ignore = "long, pg18"]
fn transactions_that_are_prepared_during_the_copy_commit_on_the_follower() -> Result<()> {
    let bin = needs::pg18()?;
    let scenario =
        Scenario::new("checkpoints give the copy files that are newer than its beginning");
    let Pair { east, mut west, line: _line } = Pair::built([running(&bin, 1), running(&bin, 1)])?;
    run(&east, &["config", "set", "postgresql.max_prepared_transactions", &PLACES.to_string()])?;
    east.command_until_done("n1", &["restart", "--rolling"])?;
    east.wait_healthy()?;
    let mut client =
        Session::within(east.node("n1")?.gateway(), east.login(), &[], limits::COMMAND)?;
    client
        .simple(
            "CREATE TABLE kept (id int); CREATE TABLE bulk AS SELECT generate_series(1, 1000000)",
        )?
        .ok()?;
    let is_copied = AtomicBool::new(false);
    let count = std::thread::scope(|threads| {
        let preparer = threads.spawn(|| {
            let mut count = 0;
            while count < PLACES && !is_copied.load(Ordering::Relaxed) {
                client
                    .simple(&format!(
                        "BEGIN; INSERT INTO kept VALUES (1); PREPARE TRANSACTION '{count}'"
                    ))?
                    .ok()?;
                client.simple("CHECKPOINT; SELECT pg_sleep(0.02)")?.ok()?;
                count += 1;
            }
            anyhow::Ok(count)
        });
        let started = start_follower_with(&bin, &east, &mut west);
        is_copied.store(true, Ordering::Relaxed);
        started.and(preparer.join().map_err(|_| anyhow!("the client panicked"))?)
    })?;
    let endangered = logged(&west, "will restore a prepared transaction");
    scenario.step(format!("{count} are prepared, and {endangered} had a file that was too new"));
    lead(&west)?;
    for id in 0..count {
        sql(&west, &format!("COMMIT PREPARED '{id}'"))?;
    }
    ensure!(count > 0 && sql(&west, "SELECT count(*) FROM kept")? == count.to_string());
    Ok(())
}
