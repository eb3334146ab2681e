//! A major upgrade of a cluster with a follower.

use anyhow::{Result, ensure};
use quorate_e2e::cable::Mode;
use quorate_e2e::needs::new_major;
use quorate_e2e::{Cluster, Scenario, limits};

use super::archive::archive;
use super::{
    Pair, SEIZE, follows, insert, lead, refused, run, shows, sql, start_nodes, wait_finding,
    wait_status,
};
use crate::major_version::{
    MAJOR, check_ended, running, sixteen_and_eighteen, upgrade, use_new_programs,
};

pub(super) fn follows_with(follower: &Cluster, major: &str) -> Result<()> {
    follower.wait_until(
        2 * limits::REJOIN,
        &format!("all nodes run PostgreSQL {major}"),
        || {
            let runs = |dir| quorate_e2e::local::one(dir, MAJOR).is_ok_and(|it| it == major);
            let dirs: Vec<_> = follower.nodes_up().map(|node| node.socket_dir()).collect();
            dirs.iter().all(|dir| runs(dir)).then_some(())
        },
    )?;
    follows(follower)
}

#[test]
#[ignore = "long, pg16, pg18, 2 min"]
fn the_follower_changes_its_version_with_the_leader() -> Result<()> {
    let scenario =
        Scenario::new("two nodes copy each version that the leader switches to, and then lead");
    let (old, new) = sixteen_and_eighteen()?;
    let Pair { east, west, line: _line } = Pair::with_programs(&old, [1, 2])?;
    use_new_programs(&east, &new)?;
    if !std::path::Path::new(&format!("/usr/lib/postgresql/{}", new_major()?)).exists() {
        east.refuses(
            "n1",
            &["upgrade", "prepare", new_major()?],
            &["follower", &format!("n2: PostgreSQL {} is not installed", new_major()?)],
        )?;
    }
    use_new_programs(&west, &new)?;
    upgrade(&east, &["prepare", new_major()?])?;
    refused(run(&west, &["lead", "--wait", "0"]), "finish or abandon the upgrade")?;
    for (row, (step, major)) in
        (1..).zip([("switch", new_major()?), ("back", "16"), ("switch", new_major()?)])
    {
        east.command_until_done("n1", &["upgrade", step])?;
        insert(&east, row)?;
        follows_with(&west, major)?;
        shows(&west, row)?;
        scenario.step(format!("both clusters run {major}"));
    }
    upgrade(&east, &["finish", "--yes"])?;
    lead(&west)?;
    ensure!(sql(&west, "SELECT count(*) FROM workload")? == "3");
    follows(&east)?;
    check_ended(&west, new_major()?)
}

#[test]
#[ignore = "long, pg16, pg18, 2 min"]
fn a_follower_without_the_new_version_can_lead_with_the_former() -> Result<()> {
    let scenario =
        Scenario::new("the leader is lost after its switch, before the follower has a copy");
    let (old, new) = sixteen_and_eighteen()?;
    let mut pair = Pair::with_programs(&old, [1, 1])?;
    use_new_programs(&pair.east, &new)?;
    let slow = pair.west.dir().join("slow");
    quorate_e2e::postgres::replace_program(&slow, &new, "pg_basebackup", "exit 1")?;
    use_new_programs(&pair.west, &slow)?;
    upgrade(&pair.east, &["prepare", new_major()?])?;
    insert(&pair.east, 1)?;
    shows(&pair.west, 1)?;
    upgrade(&pair.east, &["switch"])?;
    insert(&pair.east, 2)?;
    for cluster in [&pair.east, &pair.west] {
        wait_finding(cluster, "follower-copies-version", "has no commit from after")?;
    }
    pair.set_line(Mode::CUT);
    pair.east.power_loss()?;
    let answer = run(&pair.west, &["lead", "--without-the-other", "--dry-run"])?;
    ensure!(answer.to_string().contains("lack ALL commits since the switch"), "{answer}");
    run(&pair.west, &SEIZE).or_else(|e| pair.west.explain(e))?;
    ensure!(sql(&pair.west, &format!("{MAJOR} || ' ' || sum(id) FROM workload"))? == "16 1");

    scenario.step("the former leader's upgrade ends, in both clusters");
    pair.west.wait_until(limits::RECOVER, "the schema can change", || {
        sql(&pair.west, "CREATE TABLE later ()").ok()
    })?;
    insert(&pair.west, 3)?;
    pair.set_line(Mode::UP);
    pair.east.revive()?;
    wait_status(&pair.east, "it is fenced", |status| status["follow"]["stance"] == "superseded")?;
    run(&pair.east, &["follow", "--yes"])?;
    follows_with(&pair.east, "16")?;
    shows(&pair.east, 3)?;
    ensure!(sql(&pair.east, "SELECT sum(id) FROM workload")? == "4");
    Ok(())
}

#[test]
#[ignore = "long, pg16, pg18, 2 min"]
fn a_follower_that_has_missed_the_upgrade_fences_the_leader_through_the_archive() -> Result<()> {
    let scenario =
        Scenario::new("the leader switches three times while only its archive is shared");
    let (old, new) = sixteen_and_eighteen()?;
    let Pair { east, mut west, line: _line } = Pair::built([running(&old, 1), running(&old, 1)])?;
    sql(&east, "CREATE ROLE watcher IN ROLE pg_monitor")?;
    let folder = archive(&east)?;
    start_nodes(&old, &mut west, &folder, ("QUORATE_TOKEN", ""))?;
    use_new_programs(&east, &new)?;
    upgrade(&east, &["prepare", new_major()?])?;
    sql(&east, "REVOKE pg_monitor FROM watcher; GRANT pg_monitor TO watcher")?;
    for (row, step) in (1..).zip(["switch", "back", "switch"]) {
        east.command_until_done("n1", &["upgrade", step])?;
        insert(&east, row)?;
        east.wait_until(limits::REJOIN, "its new folder has a backup", || {
            let report = run(&east, &["backup", "list"]).ok()?;
            report["backups"].as_array()?.first().map(drop)
        })?;
    }
    wait_status(&west, "it says why no WAL comes", |status| {
        status.to_string().contains("the leader has changed its major version")
    })?;

    scenario.step("the forced change names the newest folder, and supersedes all");
    let answer = run(&west, &["lead", "--without-the-other", "--dry-run"])?;
    let offer = format!("--from-archive {folder}-pg{}-", new_major()?);
    ensure!(answer["sentences"].to_string().contains(&offer), "{answer}");

    scenario.step("while the later folders cannot be read, it warns and keeps trying");
    let unreadable = std::path::PathBuf::from(format!("{folder}-pg{}-00000000", new_major()?));
    std::fs::create_dir(&unreadable)?;
    std::fs::write(unreadable.join("archive.json"), "damaged")?;
    let answer = run(&west, &SEIZE).or_else(|e| west.explain(e))?;
    ensure!(answer["sentences"].to_string().contains("may not stop that leader"), "{answer}");
    wait_status(&west, "it warns", |status| status.to_string().contains("may not reach it"))?;
    std::fs::remove_dir_all(unreadable)?;
    wait_status(&east, "it finds the note", |status| status["follow"]["stance"] == "superseded")?;
    refused(insert(&east, 4), "has taken the lead")
}
