//! Streams and adopted slots across a change of the lead.

use std::time::Instant;

use anyhow::{Result, ensure};
use quorate_e2e::cable::Mode;
use quorate_e2e::{Cluster, Scenario, check, limits, local, postgres};

use super::{Pair, SEIZE, follows, insert, lead, refused, run, sql, wait_status, workload};
use crate::common::flows;
use crate::streams::readers::{Reader, Recvlogical, create_stream};

const KEYED: &str = "ALTER TABLE workload ADD PRIMARY KEY (id)";

#[test]
#[ignore = "long, 2 min"]
fn consumers_notice_only_a_pause_when_the_lead_changes_and_returns() -> Result<()> {
    let scenario =
        Scenario::new("one process reads a stream, and one a slot, through both changes");
    let bin = postgres::bin_dir()?;
    let Pair { east, west, line: _line } = Pair::with_programs(&bin, [2, 2])?;
    sql(&east, KEYED)?;
    let peer = Recvlogical::start(&bin, &[&east, &west])?;
    create_stream(&east, "search", "workload")?;
    let mut reader = Reader::start(&east, "n2", "search", &east.dir().join("events"))?;
    let load = workload([&east, &west]);
    for (leader, follower) in [(&west, &east), (&east, &west)] {
        flows(follower, &load)?;
        let begun = Instant::now();
        lead(leader)?;
        flows(leader, &load)?;
        follows(follower)?;
        scenario.step(format!(
            "writes paused for {:?}",
            load.snapshot().longest_gap(begun, Instant::now())
        ));
    }
    check::all(&east, &load.stop())?;
    reader.check(&east, &["workload"])?;
    reader.check_undisturbed()?;
    scenario.step(format!("both consumers have all {} rows", peer.check(&east)?));

    scenario.step("a dropped stream leaves no slot in either cluster");
    run(&east, &["stream", "drop", "search", "--yes"])?;
    [&east, &west].into_iter().try_for_each(|it| has_slots(it, "peer"))?;
    west.check_logs()
}

fn has_slots(cluster: &Cluster, names: &str) -> Result<()> {
    let query = "SELECT coalesce(string_agg(regexp_replace(slot_name, '.*stream_|_[0-9]+$', '', 'g'), ' ' ORDER BY slot_name), '') FROM pg_replication_slots WHERE slot_name !~ '^quorate_anchor'";
    cluster.wait_until(limits::REJOIN, &format!("only a writer has the slots {names:?}"), || {
        let writer = cluster.writer();
        let has_right_ones = cluster.nodes_up().all(|node| {
            let due = if writer.as_deref() == Some(node.name()) { names } else { "" };
            local::one(&node.socket_dir(), query).is_ok_and(|found| found == due)
        });
        has_right_ones.then_some(())
    })
}

#[test]
#[ignore = "long, 2 min"]
fn after_a_forced_change_only_a_consumer_that_was_ahead_has_a_gap() -> Result<()> {
    let scenario = Scenario::new("one consumer has read a lost commit, and one has not");
    let bin = postgres::bin_dir()?;
    let mut pair = Pair::with_programs(&bin, [1, 1])?;
    sql(&pair.east, KEYED)?;
    let peer = Recvlogical::start(&bin, &[&pair.east])?;
    let file = |name: &str| pair.west.dir().join(name);
    let (of_ahead, of_behind, anew) = (file("ahead"), file("behind"), file("anew"));
    ["ahead", "behind"].iter().try_for_each(|name| create_stream(&pair.east, name, "workload"))?;
    let mut ahead = Reader::start(&pair.east, "n1", "ahead", &of_ahead)?;
    let mut behind = Reader::start(&pair.west, "n1", "behind", &of_behind)?;
    insert(&pair.east, 1)?;
    behind.check(&pair.east, &["workload"])?;
    pair.west.command_until_done("n1", &["lead", "--dry-run"])?;

    pair.set_line(Mode::CUT);
    insert(&pair.east, 2)?;
    ahead.check(&pair.east, &["workload"])?;
    drop((ahead, peer));
    pair.east.power_loss()?;
    let answer = run(&pair.west, &SEIZE).or_else(|e| pair.west.explain(e))?;
    ensure!(answer["sentences"].to_string().contains("missing commits: peer"), "{answer}");
    // The new WAL passes the position that the consumer has read in the lost one.
    sql(&pair.west, "INSERT INTO workload SELECT generate_series(3, 3000), 0")?;
    behind.check(&pair.west, &["workload"])?;
    behind.check_undisturbed()?;
    let again = ["stream", "read", "ahead", "--no-follow", "--output", &of_ahead.to_string_lossy()];
    refused(run(&pair.west, &again), "has read commits that a forced change of the lead has lost")?;
    let gap = run(&pair.west, &["slots"])?["records"]["peer"]["gap"].take();
    ensure!(gap["cause"] == "forced_lead", "{gap}");
    run(&pair.west, &["stream", "reset", "ahead"])?;
    Reader::start(&pair.west, "n1", "ahead", &anew)?.check(&pair.west, &["workload"])?;

    scenario.step("the former leader returns, and keeps only the slots that still have a consumer");
    pair.set_line(Mode::UP);
    pair.east.revive()?;
    wait_status(&pair.east, "it is fenced", |status| status["follow"]["stance"] == "superseded")?;
    run(&pair.east, &["follow", "--yes"])?;
    [&pair.east, &pair.west].into_iter().try_for_each(|it| has_slots(it, "ahead behind"))
}
