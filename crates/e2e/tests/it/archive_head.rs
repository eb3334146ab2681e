//! The archive's `head.json`.

use anyhow::{Context, Result, ensure};
use quorate_e2e::{Cluster, Scenario, limits, local};
use serde_json::Value;

use crate::backups::{PRECIOUS, archive, write};

#[test]
#[ignore = "long"]
fn the_head_is_renewed_while_the_writer_is_idle_and_when_it_stops() -> Result<()> {
    let scenario = Scenario::new(
        "a writer stores head.json at once, again while it is idle, and with its last commits when it stops",
    );
    let mut cluster = Cluster::of(1).start()?;
    let dir = archive(&cluster, "every_ms = 60000\n")?;
    let path = dir.read_dir()?.next().context("the archive is empty")??.path().join("head.json");
    let head = || serde_json::from_slice::<Value>(&std::fs::read(&path).ok()?).ok();
    let first = cluster.wait_until(limits::RECOVER, "there is a head", head)?;
    ensure!(first["writer"] == "n1" && first["stopped"].is_null(), "{first}");
    let second = cluster.wait_until(limits::REJOIN, "the head is renewed", || {
        head().filter(|head| head["at"] != first["at"])
    })?;
    ensure!(second["complete_until"].as_str() <= second["at"].as_str(), "{second}");
    scenario.step(format!("the head: {second}"));

    write(&cluster, PRECIOUS)?;
    let end = local::one(&cluster.node("n1")?.socket_dir(), "SELECT pg_current_wal_flush_lsn()")?;
    cluster.stop_quorate("n1")?;
    let last = head().context("no head")?;
    let number = |lsn: &str| u64::from_str_radix(lsn.strip_prefix("0/")?, 16).ok();
    let archived = last["end"].as_str().and_then(number).context("no end")?;
    ensure!(last["stopped"] == true && Some(archived) >= number(&end), "{last} after {end}");
    ensure!(last["complete_until"].as_str() > first["complete_until"].as_str(), "{last}");
    cluster.check_logs()
}
