//! A change of the lead that would stop the service, give two writers, or hide a loss.

use anyhow::{Result, ensure};
use quorate_e2e::cable::Mode;
use quorate_e2e::{Cluster, Scenario, local};

use super::archive::archive;
use super::{
    Pair, SEIZE, follows, insert, lead, refused, run, shows, start_follower, status, wait_status,
};

#[test]
#[ignore = "long"]
fn a_stalled_or_forgotten_follower_does_not_stop_the_leader() -> Result<()> {
    let _scenario =
        Scenario::new("a follower whose replay stands leaves the lead where it is, or returns it");
    let Pair { east, west, line: _line } = Pair::apart(1)?.connect()?;
    insert(&east, 1)?;
    shows(&west, 1)?;
    let socket = west.node("n1")?.socket_dir();
    local::one(&socket, "SELECT pg_wal_replay_pause()")?;
    // Unless the leader has written since, only the handover itself shows the pause.
    refused(run(&west, &["lead", "--wait", "0"]), "replay")?;
    wait_status(&east, "it still leads", |status| status["writer"] == "n1")?;
    insert(&east, 2)?;
    local::one(&socket, "SELECT pg_wal_replay_resume()")?;
    shows(&west, 2)?;

    local::one(&socket, "SELECT pg_wal_replay_pause()")?;
    insert(&east, 3)?;
    wait_status(&west, "it is behind", |status| status["follow"]["lag_ms"].as_u64() > Some(2000))?;
    let term = east.term();
    refused(run(&west, &["lead", "--wait", "0"]), "n1 is behind with its replay")?;
    ensure!(east.term() == term, "the leader has stopped");

    run(&east, &["follow", "--forget", "--yes"])?;
    refused(run(&west, &SEIZE), "runs, but it no longer knows")
}

#[test]
#[ignore = "long, 1 min"]
fn a_third_cluster_and_an_abandoned_history_are_named() -> Result<()> {
    let _scenario = Scenario::new(
        "a follower of the archive learns of a new leader; a linked one of a restore",
    );
    let pair = Pair::apart(1)?;
    let folder = archive(&pair.east)?;
    let mut pair = pair.connect()?;
    let mut third = Cluster::of(1).without_cables().without_nodes()?;
    start_follower(&mut third, &folder, ("QUORATE_TOKEN", ""))?;
    insert(&pair.east, 1)?;
    lead(&pair.west)?;
    let news = format!(
        "cluster {} has taken the lead",
        status(&pair.west)["cluster_id"].as_str().unwrap_or_default()
    );
    wait_status(&third, "it names the leader", |status| status.to_string().contains(&news))?;
    let rows = local::one(&third.node("n1")?.socket_dir(), "SELECT count(*) FROM workload")?;
    ensure!(rows == "1", "the archive lacks the last commit before the handover");
    refused(run(&third, &SEIZE), &news)?;
    drop(third);

    lead(&pair.east)?;
    follows(&pair.west)?;
    pair.east.command_until_done("n1", &["backup"])?;
    run(&pair.east, &["backup", "point", "good"])?;
    insert(&pair.east, 2)?;
    shows(&pair.west, 2)?;
    pair.set_line(Mode::CUT);
    run(&pair.east, &["restore", "--to", "good", "--replace", "--yes"])?;
    pair.east.command_until_done("n1", &["backup", "point", "after"])?;
    pair.east.power_loss()?;
    let answer = run(&pair.west, &["lead", "--without-the-other", "--dry-run"])?;
    let is_named = answer["sentences"].to_string().contains("GAVE UP");
    ensure!(is_named && answer["loss"]["complete_until"].is_null(), "{answer}");
    Ok(())
}
