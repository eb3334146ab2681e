//! WAL, the first copy and the news of a new leader travel through the archive.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use quorate_e2e::cable::Mode;
use quorate_e2e::seaweed::{Seaweed, TO};
use quorate_e2e::{Cluster, Scenario, check};

use super::{
    Pair, READABLE, SEIZE, init, insert, invitation, lead, logged, refused, run, shows, sql,
    start_follower, status, wait_status,
};
use crate::backup_stores::emulators::{keygen, write_env};

/// Gives a cluster an archive with a backup. Returns its folder.
pub(super) fn archive(cluster: &Cluster) -> Result<String> {
    let to = cluster.dir().join("archive");
    std::fs::create_dir(&to)?;
    cluster.apply("n1", &format!("[archive]\nto = {to:?}\nevery_ms = 1000"))?;
    cluster.command_until_done("n1", &["backup"])?;
    Ok(format!("{}/{}", to.display(), status(cluster)["cluster_id"].as_str().context("no ID")?))
}

fn is_fed_by(cluster: &Cluster, way: &str) -> Result<()> {
    wait_status(cluster, &format!("WAL comes by {way}"), |status| status["follow"]["way"] == way)
}

#[test]
#[ignore = "long, alone, 2 min"]
fn with_the_link_cut_the_follower_stays_current() -> Result<()> {
    let scenario = Scenario::new(
        "the archive replaces the link, across a new timeline, and fences the leader",
    );
    let pair = Pair::apart(3)?;
    archive(&pair.east)?;
    let pair = pair.connect()?;
    let Pair { east, west, .. } = &pair;
    let copied = logged(west, "doing=Cloning");
    pair.set_line(Mode::CUT);
    for id in 1..=8 {
        if id == 4 {
            east.command_until_done("n1", &["switchover"])?;
            sql(east, "CREATE TABLE large AS SELECT generate_series(1, 300000) AS n")?;
            sql(east, READABLE)?;
        }
        insert(east, id)?;
        let began = Instant::now();
        shows(west, id)?;
        scenario.step(format!("row {id} took {:?}", began.elapsed()));
    }
    is_fed_by(west, "archive")?;
    pair.set_line(Mode::UP);
    is_fed_by(west, "stream")?;
    insert(east, 9)?;
    shows(west, 9)?;

    pair.set_line(Mode::CUT);
    insert(east, 10)?;
    // This command archives all commits so far.
    run(east, &["backup", "list"])?;
    scenario.step(run(west, &SEIZE).or_else(|e| west.explain(e))?.to_string());
    ensure!(sql(west, "SELECT count(*) FROM workload")? == "10");
    wait_status(east, "it finds the note", |status| status["follow"]["stance"] == "superseded")?;
    scenario.step("the former leader has fenced itself");
    check::copies_equal(west)?;
    refused(insert(east, 11), "has taken the lead")?;
    ensure!(logged(west, "doing=Cloning") == copied, "a node copied the database");
    east.check_logs().and(west.check_logs())
}

#[test]
#[ignore = "long"]
fn a_cluster_follows_an_archive_and_there_is_a_way_back() -> Result<()> {
    let _scenario = Scenario::new(
        "a follower of an archive leads; the former leader pairs, leads and restores",
    );
    let Pair { east, mut west, line: _line } = Pair::apart(1)?;
    let (folder, none) = (archive(&east)?, ("QUORATE_TOKEN", ""));
    let partial = west.dir().join("partial");
    std::fs::create_dir(&partial)?;
    let files = ["archive.json", "backup"].map(|name| format!("{folder}/{name}"));
    std::process::Command::new("cp").arg("-r").args(files).arg(&partial).status()?;
    refused(
        init(&mut west, &["--follow", &partial.to_string_lossy()], none),
        "no backup with all its WAL",
    )?;
    ensure!(!west.node("n1")?.dir().exists());
    start_follower(&mut west, &folder, none)?;
    insert(&east, 1)?;
    shows(&west, 1)?;
    refused(run(&west, &["lead"]), "an archive cannot stop")?;
    run(&west, &SEIZE).or_else(|e| west.explain(e))?;
    insert(&west, 2)?;
    wait_status(&east, "it finds the note", |status| status["follow"]["stance"] == "superseded")?;

    let (token, link) = invitation(&west)?;
    let with_token = east.binary().with_env("QUORATE_TOKEN", &token);
    with_token
        .json(east.node("n1")?.dir(), &["follow", &link, "--yes", "--wait", "90"])
        .or_else(|e| east.explain(e))?;
    lead(&east)?;
    insert(&east, 3)?;
    shows(&west, 3)?;
    east.command_until_done("n1", &["backup"])?;
    run(&east, &["drill", "restore", "--yes", "--no-html"]).or_else(|e| east.explain(e))?;
    ensure!(sql(&east, "SELECT count(*) FROM workload")? == "3");
    east.check_logs().and(west.check_logs())
}

#[test]
#[ignore = "long, seaweedfs, age"]
fn an_encrypted_bucket_feeds_a_follower_and_fences_the_leader() -> Result<()> {
    let _scenario = Scenario::new(
        "only the follower has the secret key; the leader still reads that it is superseded",
    );
    let store = Seaweed::start()?;
    let Pair { east, mut west, line: _line } = Pair::apart(1)?;
    let key = west.dir().join("age.key");
    write_env(east.node("n1")?.dir(), &store.env());
    east.apply("n1", &format!("[archive]\nto = {TO:?}\nencrypt_to = [{:?}]", keygen(&key)))?;
    east.command_until_done("n1", &["backup"])?;
    let env = format!("{}QUORATE_ARCHIVE_KEY_FILE={}\n", store.env(), key.display());
    std::fs::create_dir(west.node("n1")?.dir())?;
    write_env(west.node("n1")?.dir(), &env);
    start_follower(&mut west, TO, ("QUORATE_TOKEN", ""))?;
    insert(&east, 1)?;
    shows(&west, 1)?;
    run(&west, &SEIZE).or_else(|e| west.explain(e))?;
    insert(&west, 2)?;
    wait_status(&east, "it finds the note", |status| status["follow"]["stance"] == "superseded")?;
    west.command_until_done("n1", &["backup"])?;
    let document = run(&west, &["config", "show"])?.to_string();
    ensure!(document.contains("age1"), "the new archive is not encrypted: {document}");
    east.check_logs().and(west.check_logs())
}
