//! Planned changes of the lead.

use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use quorate_e2e::cable::Mode;
use quorate_e2e::{Cluster, Scenario, Workload, check, limits, postgres};

use super::{
    Pair, READABLE, SEIZE, follows, init, insert, invitation, lead, logged, refused, run, shows,
    sql, status, wait_status, workload,
};
use crate::common::{flows, settle};

#[test]
fn a_follower_reads_rejects_writes_and_leads() -> Result<()> {
    let _scenario = Scenario::new(
        "wrong input changes nothing; the follower reads, leads, and returns the lead",
    );
    let mut pair = Pair::apart(1)?;
    let (token, link) = invitation(&pair.east)?;
    let of_node = pair.east.token("n1")?;
    refused(
        init(&mut pair.west, &["--follow", &link], ("QUORATE_TOKEN", &of_node)),
        "for a node that joins",
    )?;
    let bin = pair.west.dir().join("bin");
    let major = if sql(&pair.east, "SHOW server_version")?.starts_with("17") { 16 } else { 17 };
    let script = format!("echo 'postgres (PostgreSQL) {major}.1'");
    postgres::replace_program(&bin, &postgres::bin_dir()?, "postgres", &script)?;
    let args = ["--follow", &link, "--postgres-bin", &bin.to_string_lossy()];
    refused(init(&mut pair.west, &args, ("QUORATE_TOKEN", &token)), "the same major version")?;
    ensure!(!pair.west.node("n1")?.dir().exists() && status(&pair.east)["follow"].is_null());

    let Pair { east, west, line: _line } = pair.connect()?;
    insert(&east, 1)?;
    shows(&west, 1)?;
    refused(insert(&west, 2), &format!("Send writes to {}", east.node("n1")?.gateway()))?;
    refused(run(&west, &["failover"]), "this cluster follows")?;
    refused(run(&west, &SEIZE), "answers and works")?;
    sql(&east, "SELECT pg_create_physical_replication_slot('orders')")?;
    refused(run(&west, &["lead", "--wait", "2"]), "or else `quorate slots drop orders`")?;
    sql(&east, "SELECT pg_drop_replication_slot('orders')")?;
    run(&west, &["drill", "lead", "--yes"]).or_else(|e| west.explain(e))?;
    insert(&east, 3)?;
    shows(&west, 3)?;
    for cluster in [&east, &west] {
        wait_status(cluster, "the rehearsal is known", |status| {
            status["follow"]["rehearsed"].is_u64()
        })?;
        cluster.check_logs()?;
    }
    Ok(())
}

/// `pgbench` with the gateways of both clusters. It ends with its sessions, or after 3 minutes.
fn pgbench(pair: &Pair, args: &[&str]) -> Result<Child> {
    let [east, west] = [pair.east.node("n2")?, pair.west.node("n2")?].map(|node| node.gateway());
    let mut pgbench = postgres::program("pgbench")?;
    pgbench.args(args).arg(format!(
        "postgresql://postgres@{east},{west}/postgres?target_session_attrs=read-write"
    ));
    Ok(pgbench.env("PGPASSWORD", &pair.east.login().password).stdout(Stdio::piped()).spawn()?)
}

#[test]
#[ignore = "long, alone, 1 min"]
fn ten_changes_under_pgbench_lose_nothing() -> Result<()> {
    const HISTORY: &str = "SELECT count(*) FROM pgbench_history";
    let scenario = Scenario::new("two clusters of three nodes swap ten times under load");
    let pair = Pair::apart(3)?.connect()?;
    ensure!(pgbench(&pair, &["-i"])?.wait()?.success());
    let workload = workload([&pair.east, &pair.west]);
    let copies = || logged(&pair.east, "doing=Cloning") + logged(&pair.west, "doing=Cloning");
    let (mut leader, mut follower, copied) = (&pair.east, &pair.west, copies());
    for round in 1..=10 {
        let rows = |cluster| anyhow::Ok(sql(cluster, HISTORY)?.parse::<u64>()?);
        let (before, load) = (rows(leader)?, pgbench(&pair, &["-n", "-c4", "-R200", "-T180"])?);
        leader.wait_until(limits::REJOIN, "pgbench writes", || {
            rows(leader).ok().filter(|now| *now > before + 100)
        })?;
        let began = Instant::now();
        lead(follower)?;
        flows(follower, &workload)?;
        let pause = workload.snapshot().longest_gap(began, Instant::now());
        let report = String::from_utf8(load.wait_with_output()?.stdout)?;
        let count =
            report.split("actually processed: ").nth(1).and_then(|rest| rest.lines().next());
        let acknowledged: u64 = count.unwrap_or(&report).parse()?;
        ensure!(rows(follower)? >= before + acknowledged, "transactions of pgbench are missing");
        scenario.step(format!(
            "change {round}: writes paused for {pause:?}; {acknowledged} of pgbench"
        ));
        (leader, follower) = (follower, leader);
    }
    follows(follower)?;
    ensure!(copies() == copied, "a node copied the database");
    scenario.step(format!(
        "rewinds: {}",
        logged(leader, "saved the diverged") + logged(follower, "saved the diverged")
    ));
    let sums = "SELECT (SELECT sum(delta) FROM pgbench_history) = (SELECT sum(abalance) FROM pgbench_accounts)";
    ensure!(sql(leader, sums)? == "t");
    sql(leader, READABLE)?;
    follower.check_logs()?;
    settle(&scenario, leader, workload)
}

/// Fails if the former leader acknowledged a row after the position that it handed over. Such a row
/// mostly survives, but only because its WAL was on the way.
fn check_handover(leader: &Cluster, former: &Workload) -> Result<()> {
    let end = status(leader)["authority"]["inherited"]["end"].take();
    let Some(end) = end.as_str() else { return Ok(()) };
    let later = sql(leader, &format!("SELECT id || ' ' FROM workload WHERE at >= '{end}'"))?;
    let later: Vec<i64> = later.split_whitespace().map(str::parse).collect::<Result<_, _>>()?;
    ensure!(
        !former.snapshot().acked().any(|write| later.contains(&write.id)),
        "a row was acknowledged after {end}"
    );
    Ok(())
}

/// The steps of a change: a line of the log, and whether the leader logs it.
const STEPS: [(&str, bool); 6] = [
    ("preparing the switchover", true),
    ("holding clients until the follower", true),
    ("this node resigned as the writer", true),
    ("coordinator: this cluster follows", true),
    ("has handed the lead over", false),
    ("froze the WAL", false),
];

#[test]
#[ignore = "long, alone, 2 min"]
fn a_kill_at_each_step_leaves_one_writer_at_most() -> Result<()> {
    let scenario = Scenario::new(
        "at each step, one cluster loses power; `lead` in either finishes the change",
    );
    let mut pair = Pair::apart(3)?.connect()?;
    sql(&pair.east, "ALTER TABLE workload ADD at pg_lsn DEFAULT pg_current_wal_insert_lsn()")?;
    // A slow line makes the steps long enough to be hit.
    pair.set_line(Mode::slow(Duration::from_millis(40)));
    // Each cluster has its own client, so two writers would both acknowledge rows.
    let loads = [(&pair.east, 1), (&pair.west, 1 << 40)].map(|(cluster, first)| {
        let options = quorate_e2e::workload::Options {
            interval: Duration::from_millis(50),
            ..crate::common::patient()
        };
        Workload::start(options, cluster.login().clone(), cluster.gateways(&[]), first)
    });
    let (mut leader, mut follower) = ((&mut pair.east, &loads[0]), (&mut pair.west, &loads[1]));
    for (nth, (step, by_leader)) in STEPS.into_iter().enumerate() {
        for kills_leader in [true, false] {
            let (binary, dir) =
                (follower.0.binary().clone(), follower.0.node("n3")?.dir().to_owned());
            let witness: &Cluster = if by_leader { leader.0 } else { follower.0 };
            let (seen, deadline) = (logged(witness, step), Instant::now() + limits::REJOIN);
            let command = std::thread::spawn(move || binary.json(&dir, &["lead", "--wait", "80"]));
            while logged(witness, step) == seen {
                if Instant::now() > deadline {
                    return witness.explain(anyhow::anyhow!("no {step:?}: {:?}", command.join()));
                }
                std::thread::sleep(Duration::from_millis(2));
            }
            let victim = if kills_leader { &mut *leader.0 } else { &mut *follower.0 };
            victim.power_loss()?;
            victim.revive()?;
            let _ = command.join();
            // After a start, a node shows an older state until Raft has committed something.
            for cluster in [&leader.0, &follower.0] {
                cluster.command_until_done("n1", &["token"])?;
                cluster.command("n1", &["config", "show"])?;
            }
            let stances = [&leader.0, &follower.0]
                .map(|cluster| status(cluster)["follow"]["stance"].to_string());
            ensure!(stances != [r#""leads""#; 2], "both clusters lead");
            let goes_on = (nth % 2 == 0) == kills_leader;
            if goes_on {
                std::mem::swap(&mut leader, &mut follower);
            }
            leader.0.command_until_done("n3", &["lead", "--wait", "90"])?;
            flows(leader.0, leader.1)?;
            follows(follower.0)?;
            leader.0.wait_healthy()?;
            check_handover(leader.0, follower.1)?;
            scenario.step(format!(
                "{step:?}, leader killed: {kills_leader}, left {stances:?}, swapped: {goes_on}"
            ));
        }
    }
    let (leader, follower) = (leader.0, follower.0);
    let [mut ledger, other] = loads.map(Workload::stop);
    ledger.attempts.extend(other.attempts);
    scenario.step(check::all(leader, &ledger)?.to_string());
    follower.check_logs()
}

#[test]
#[ignore = "long, alone"]
fn the_follower_survives_each_node_and_the_leaders_failover() -> Result<()> {
    let scenario =
        Scenario::new("WAL crosses the line once, whichever node is lost, and two nodes can lead");
    let Pair { mut east, mut west, line: _line } = Pair::apart(3)?.connect()?;
    let streams =
        "SELECT count(*) FROM pg_stat_replication WHERE application_name ~ '^quorate-follower'";
    east.wait_until(limits::REJOIN, "only the head streams", || {
        sql(&east, streams).ok().filter(|n| n == "1")
    })?;
    for (id, name) in [(1, "n1"), (2, "n2"), (3, "n3")] {
        west.kill_quorate(name)?;
        insert(&east, id)?;
        shows(&west, id)?;
        west.restart(name)?;
        follows(&west)?;
    }
    sql(&east, "DELETE FROM workload")?;
    let (workload, writer) = (workload([&east, &west]), east.wait_writer()?);
    flows(&east, &workload)?;
    east.kill_quorate(&writer)?;
    west.kill_quorate("n1")?;
    east.wait_other_writer(&writer)?;
    west.command_until_done("n3", &["lead", "--wait", "90"])?;
    east.revive()?;
    west.revive()?;
    follows(&east)?;
    settle(&scenario, &west, workload)
}
