//! Crashes of processes and hosts.

use anyhow::{Result, ensure};
use quorate_e2e::wire::Session;
use quorate_e2e::workload::sql_through;
use quorate_e2e::{Cluster, Scenario, limits, local};

use crate::common::{flows, nothing, patient, settle, writer_is_replaced};

#[test]
fn postmaster_killed() -> Result<()> {
    writer_is_replaced(
        "the writer's postmaster is killed: another node writes, the old one follows by itself",
        |cluster, writer| cluster.kill_postmaster(writer),
        nothing,
    )
}

#[test]
#[ignore = "long"]
fn data_directory_deleted() -> Result<()> {
    let cluster = Cluster::of(3).start()?;
    let writer = cluster.wait_writer()?;
    let node = cluster.node(&writer)?;
    std::fs::rename(node.data_dir(), cluster.dir().join("deleted"))?;
    cluster.wait_other_writer(&writer)?;
    ensure!(node.log().contains("pg_control is gone"), "{}", node.log());
    cluster.wait_healthy().map(drop)
}

#[test]
fn quorate_killed() -> Result<()> {
    writer_is_replaced(
        "the writer's quorate is killed: its PostgreSQL dies with it, another node writes",
        |cluster, writer| {
            let data = cluster.node(writer)?.data_dir();
            cluster.kill_quorate(writer)?;
            cluster.wait_until(
                std::time::Duration::from_secs(5),
                "the killed node's PostgreSQL is gone",
                || quorate_e2e::process::postmaster(&data).is_err().then_some(()),
            )
        },
        |cluster, writer| cluster.restart(writer),
    )
}

#[test]
fn host_gone() -> Result<()> {
    writer_is_replaced(
        "the writer's host is lost silently: another node writes; the host returns later",
        |cluster, writer| cluster.host_gone(writer),
        |cluster, writer| cluster.restart(writer),
    )
}

/// Only the former writer can know that no lost node has more commits.
#[test]
#[ignore = "long"]
fn a_writer_goes_on_when_nobody_else_can_report() -> Result<()> {
    let scenario = Scenario::new(
        "one host is lost, another node has lost its data, and the writer's PostgreSQL is killed: \
         the writer has every commit, so it writes again, and the other nodes copy its data",
    );
    let mut cluster = Cluster::of(3).start()?;
    let old = cluster.wait_healthy()?.writer.unwrap_or_default();
    let workload = cluster.workload(patient(), &[&old]);
    flows(&cluster, &workload)?;
    let [away, empty] = &cluster.others(&old)[..] else { anyhow::bail!("three nodes") };
    let (away, empty) = (away.clone(), empty.clone());
    scenario.step(format!("{away} is lost, {empty} loses its data, the PostgreSQL of {old} dies"));
    cluster.host_gone(&away)?;
    cluster.kill_quorate(&empty)?;
    let data = cluster.node(&empty)?.data_dir();
    cluster.wait_until(quorate_e2e::limits::RECOVER, "nothing runs on the data", || {
        quorate_e2e::process::postmaster(&data).is_err().then_some(())
    })?;
    std::fs::remove_dir_all(&data)?;
    cluster.kill_postmaster(&old)?;
    cluster.restart(&empty)?;
    flows(&cluster, &workload)?;
    anyhow::ensure!(cluster.wait_writer()? == old, "nobody else has anything");
    scenario.step(format!("{old} writes again, with a new copy on {empty}; {away} returns"));
    cluster.restart(&away)?;
    settle(&scenario, &cluster, workload)
}

#[test]
#[ignore = "long"]
fn consensus_leader_killed() -> Result<()> {
    let scenario = Scenario::new(
        "the leader of consensus, which is not the writer, is killed: writes go on, and the next \
         failover works without it",
    );
    let mut cluster = Cluster::of(3).start()?;
    let leader = cluster.wait_healthy()?.leader.unwrap_or_default();
    if cluster.writer().as_deref() == Some(&leader) {
        let target = cluster.others(&leader).swap_remove(0);
        scenario.step(format!("handing over to {target}, so that the leader {leader} only leads"));
        cluster.command_until_done(&leader, &["switchover", "--to", &target])?;
    }
    let writer = cluster.wait_healthy()?.writer.unwrap_or_default();
    let workload = cluster.workload(patient(), &[&writer]);
    flows(&cluster, &workload)?;
    let leader = cluster.wait_healthy()?.leader.unwrap_or_default();
    anyhow::ensure!(leader != writer, "the leadership moved to the writer {writer}");
    scenario.step(format!("killing {leader}; {writer} writes"));
    cluster.host_gone(&leader)?;
    cluster.wait_until(quorate_e2e::limits::RECOVER, "another node leads", || {
        cluster.status()?.leader.filter(|l| *l != leader)
    })?;
    flows(&cluster, &workload)?;
    anyhow::ensure!(cluster.wait_writer()? == writer, "the writer moved for no reason");
    cluster.restart(&leader)?;
    settle(&scenario, &cluster, workload)
}

/// Opens a transaction with more subtransactions than a snapshot's list can hold. A checkpoint on
/// each node then makes recovery begin within this transaction.
fn overflowing(cluster: &Cluster, writer: &str, nodes: &[&str]) -> Result<Session> {
    let door = cluster.node(writer)?.gateway();
    sql_through(cluster.login(), door, "CREATE TABLE kept (i int)")?;
    sql_through(cluster.login(), door, "CREATE TABLE within (i int)")?;
    let mut open = Session::open(door, cluster.login())?;
    open.simple("BEGIN")?.ok()?;
    for i in 0..80 {
        open.simple(&format!("SAVEPOINT s{i}; INSERT INTO within VALUES ({i})"))?.ok()?;
    }
    let home = cluster.node(writer)?.socket_dir();
    local::query(&home, "CHECKPOINT")?;
    let end = local::one(&home, "SELECT pg_current_wal_flush_lsn()")?;
    for node in nodes.iter().filter(|node| **node != writer) {
        let at = cluster.node(node)?.socket_dir();
        cluster.wait_until(limits::RECOVER, "it has that", || {
            let sql = format!("SELECT pg_last_wal_replay_lsn() >= '{end}'");
            local::one(&at, &sql).ok().filter(|has| has == "t").map(drop)
        })?;
        local::query(&at, "CHECKPOINT")?;
    }
    sql_through(cluster.login(), door, "INSERT INTO kept VALUES (1)")?;
    Ok(open)
}

/// Waits until clients can write again, and checks that all acknowledged rows exist.
fn serves_again(scenario: &Scenario, cluster: &Cluster, node: &str) -> Result<()> {
    let door = cluster.node(node)?.gateway();
    cluster.wait_until(limits::RECOVER, "clients can write", || {
        sql_through(cluster.login(), door, "INSERT INTO kept VALUES (2)").ok().map(drop)
    })?;
    scenario.step("it writes again");
    let rows = sql_through(cluster.login(), door, "SELECT i FROM kept WHERE i = 1")?;
    ensure!(rows.len() == 1, "an acknowledged row is lost");
    let rows = sql_through(cluster.login(), door, "SELECT i FROM within")?;
    ensure!(rows.is_empty(), "a transaction that never committed is there");
    Ok(())
}

#[test]
fn a_server_that_cannot_answer_on_its_own_log_serves_again() -> Result<()> {
    let scenario = Scenario::new(
        "the only server crashes during a transaction with very many subtransactions, so that it \
         could not answer reads as a standby without more WAL: it must write again anyway",
    );
    let cluster = Cluster::of(1).start()?;
    cluster.wait_healthy()?;
    let _open = overflowing(&cluster, "n1", &["n1"])?;
    cluster.kill_postmaster("n1")?;
    serves_again(&scenario, &cluster, "n1")
}

#[test]
#[ignore = "long"]
fn servers_that_cannot_answer_on_their_own_logs_serve_again() -> Result<()> {
    let scenario = Scenario::new(
        "all hosts lose power during a transaction with very many subtransactions, so that no \
         server could answer reads as a standby: one of them must write again anyway",
    );
    let mut cluster = Cluster::of(3).start()?;
    let writer = cluster.wait_healthy()?.writer.unwrap_or_default();
    let nodes = ["n1", "n2", "n3"];
    let _open = overflowing(&cluster, &writer, &nodes)?;
    for node in nodes {
        cluster.host_gone(node)?;
    }
    for node in nodes {
        cluster.restart(node)?;
    }
    cluster.wait_healthy()?;
    serves_again(&scenario, &cluster, "n1")
}

#[test]
#[ignore = "long"]
fn a_writer_that_lacks_a_copy_gets_one_that_cannot_answer() -> Result<()> {
    let scenario = Scenario::new(
        "a host is away for long, and the writer's server crashes during a transaction with very \
         many subtransactions: the next writer needs this server's copy, which accepts no reads \
         without more WAL",
    );
    let mut cluster = Cluster::of(3).start()?;
    ensure!(cluster.wait_healthy()?.serving() == Some("n1"), "n1 does not write");
    cluster.host_gone("n3")?;
    cluster.wait_until(limits::REJOIN, "no commit depends on n3", || {
        (!cluster.status()?.cohort().contains("n3")).then_some(())
    })?;
    let _open = overflowing(&cluster, "n1", &["n1", "n2"])?;
    cluster.kill_postmaster("n1")?;
    serves_again(&scenario, &cluster, "n2")
}
