//! The leading region is lost, and returns.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use quorate_e2e::cable::Mode;
use quorate_e2e::{Scenario, check, limits, local, postgres};

use super::{
    Pair, READABLE, SEIZE, follows, insert, lead, logged, refused, run, shows, sql, wait_status,
};
use crate::common::{flows, patient};

#[test]
#[ignore = "long, alone, 1 min"]
fn the_lost_region_fences_itself_follows_and_leads_again() -> Result<()> {
    const LOST: &str = "a row that never crossed the line";
    let scenario = Scenario::new("the report covers every lost commit, and the old region rewinds");
    let mut pair = Pair::apart(3)?.connect()?;
    let (began, wall) = (Instant::now(), SystemTime::now());
    let workload = pair.east.workload(patient(), &[]);
    flows(&pair.east, &workload)?;
    let flowing = Instant::now();
    wait_status(&pair.west, "the follower is known to have rows", |status| {
        status["follow"]["lag_ms"]
            .as_u64()
            .is_some_and(|ms| u128::from(ms) + 1000 < flowing.elapsed().as_millis())
    })?;
    pair.set_line(Mode::CUT);
    sql(&pair.east, &format!("CREATE TABLE lost AS SELECT '{LOST}' AS words; {READABLE}"))?;
    flows(&pair.east, &workload)?;
    let ledger = workload.stop();
    let end = sql(&pair.east, "SELECT pg_current_wal_flush_lsn()")?;
    pair.east.power_loss()?;

    pair.west.wait_until(limits::RECOVER, "reads are too old", || {
        refused(sql(&pair.west, "TABLE workload"), "too far behind").ok()
    })?;
    let mut psql = postgres::program("psql")?;
    psql.arg(format!("postgresql://postgres@{}", pair.west.node("n1")?.gateway()))
        .env("PGPASSWORD", &pair.west.login().password);
    psql.args(["-X", "-c", "SET quorate.consistency = eventual", "-c", "TABLE workload"]);
    ensure!(psql.status()?.success(), "the error's hint does not work");
    refused(run(&pair.west, &["lead", "--wait", "0"]), "cannot take the lead")?;
    refused(run(&pair.west, &SEIZE[..2]), "--allow-loss any")?;
    refused(insert(&pair.west, 1), "Send writes to")?;
    let seized = Instant::now();
    let answer = run(&pair.west, &SEIZE).or_else(|e| pair.west.explain(e))?;
    scenario.step(format!("after {:?}: {}", seized.elapsed(), answer["sentences"]));
    let (loss, missing) = (&answer["loss"], check::judge(&pair.west, &ledger)?.missing);
    let until = Duration::from_millis(loss["complete_until"].as_u64().context("no time")?);
    let until = began + (UNIX_EPOCH + until).duration_since(wall)?;
    let first =
        ledger.acked().find(|write| missing.contains(&write.id)).context("nothing was lost")?;
    ensure!(first.ended > until, "a lost row is older than the report allows");
    let own = loss["end"].as_str().context("no position")?;
    let bytes: u64 = sql(&pair.west, &format!("SELECT '{end}'::pg_lsn - '{own}'"))?.parse()?;
    ensure!(loss["bytes_at_least"].as_u64() <= Some(bytes));
    scenario.step(format!(
        "{} rows and {bytes} bytes lost, from {:?} after the reported time",
        missing.len(),
        first.ended - until
    ));
    insert(&pair.west, 1)?;

    pair.set_line(Mode::UP);
    let Pair { east, west, .. } = &mut pair;
    let (served, copied) = (logged(east, "serving clients"), logged(east, "doing=Cloning"));
    east.revive()?;
    wait_status(east, "it fences itself", |status| status["follow"]["stance"] == "superseded")?;
    east.wait_until(limits::RECOVER, "gateways name the leader", || {
        refused(sql(east, "SELECT 1"), "has taken the lead").ok()
    })?;
    ensure!(logged(east, "serving clients") == served, "the old region served again");
    let socket = east.node("n1")?.socket_dir();
    east.wait_until(limits::REJOIN, "the lost row can be read", || {
        local::one(&socket, "TABLE lost").ok()
    })?;
    refused(run(east, &["lead"]), "quorate follow")?;
    run(east, &["follow", "--yes", "--wait", "150"]).or_else(|e| east.explain(e))?;
    follows(east)?;
    shows(east, 1)?;
    ensure!(logged(east, "doing=Cloning") == copied, "a node copied the database");
    let mut grep = std::process::Command::new("grep");
    ensure!(
        grep.args(["-rq", LOST])
            .arg(east.node("n1")?.dir().join("pg/lost-log"))
            .status()?
            .success()
    );
    scenario.step("the old region follows");
    lead(east)?;
    insert(east, 3)?;
    shows(west, 3)?;
    refused(sql(east, "TABLE lost"), "does not exist")?;
    ensure!(check::judge(east, &ledger)?.missing == missing);
    check::copies_equal(east)?;
    east.check_logs().and(west.check_logs())
}
