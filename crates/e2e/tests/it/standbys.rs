//! Standbys that are lost and return.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use quorate_e2e::cable::{Affected, Mode};
use quorate_e2e::wire::{Session, framed, text};
use quorate_e2e::workload::sql_through;
use quorate_e2e::{Cluster, Scenario, limits, local};

use crate::common::{flows, patient, settle, standbys};

#[test]
fn both_standbys_lost_and_back() -> Result<()> {
    let scenario = Scenario::new(
        "both standbys are lost: the writer acknowledges nothing alone; writes continue once the \
         first standby is back",
    );
    let mut cluster = Cluster::of(3).start()?;
    let writer = cluster.wait_writer()?;
    let lost = standbys(&cluster)?;
    let workload = cluster.workload(patient(), &[&writer]);
    flows(&cluster, &workload)?;
    for name in &lost {
        cluster.host_gone(name)?;
    }
    let alone = Instant::now();
    scenario.step(format!("{writer} is alone"));
    // Acknowledgements from before may still be on their way to the client.
    let before = cluster.wait_until(Duration::from_secs(10), "writes stop", || {
        let ledger = workload.snapshot();
        let last = ledger.attempts.last()?;
        let stopped = alone.elapsed() > Duration::from_secs(2);
        (stopped && last.outcome != quorate_e2e::ledger::Outcome::Acked).then(|| workload.acks())
    })?;
    let tried = workload.snapshot().attempts.len() as u64 + workload.snapshot().failed_logins;
    cluster.wait_until(Duration::from_secs(30), "the client tries again", || {
        let ledger = workload.snapshot();
        (ledger.attempts.len() as u64 + ledger.failed_logins > tried).then_some(())
    })?;
    ensure!(workload.acks() == before, "writes were acknowledged by a writer alone");
    for name in &lost {
        cluster.restart(name)?;
        flows(&cluster, &workload)?;
        scenario.step(format!("{name} is back and writes go on"));
    }
    settle(&scenario, &cluster, workload)
}

#[test]
#[ignore = "long"]
fn one_standby_lost_is_not_noticed() -> Result<()> {
    let scenario = Scenario::new("one standby is lost: writes continue without a gap of a second");
    let mut cluster = Cluster::of(3).start()?;
    let writer = cluster.wait_writer()?;
    let workload = cluster.workload(patient(), &[&writer]);
    flows(&cluster, &workload)?;
    let lost = standbys(&cluster)?.swap_remove(0);
    let begun = Instant::now();
    cluster.host_gone(&lost)?;
    flows(&cluster, &workload)?;
    cluster.wait_until(Duration::from_secs(10), "the loss is seen", || {
        (!cluster.status_of(&writer).ok()?.attached().contains(&lost)).then_some(())
    })?;
    flows(&cluster, &workload)?;
    let gap = workload.snapshot().longest_gap(begun, Instant::now());
    ensure!(gap < Duration::from_secs(1), "no write was acknowledged for {gap:?}");
    cluster.restart(&lost)?;
    settle(&scenario, &cluster, workload)
}

#[test]
#[ignore = "long"]
fn a_rebuilt_standby_confirms_commits_while_the_other_is_slow() -> Result<()> {
    let _scenario = Scenario::new(
        "a standby is rebuilt, and the other is too slow to complete the change of the commit \
         rule: writes continue once the first is back",
    );
    let cluster = Cluster::of(3).start()?;
    ensure!(cluster.wait_healthy()?.serving() == Some("n1"), "n1 does not write");
    let slowly = Mode::slow(Duration::from_millis(500));
    for (from, to) in [("n3", "n1"), ("n1", "n3")] {
        cluster.cable(from, to)?.set_for(slowly, Affected::Only(["wal"].into()));
    }
    let gateway = cluster.node("n1")?.gateway();
    let filler = "CREATE TABLE filler AS SELECT repeat('x', 100) FROM generate_series(1, 40000)";
    sql_through(cluster.login(), gateway, filler)?;
    cluster.command("n1", &["rebuild", "n2", "--yes"]).or_else(|e| cluster.explain(e))?;
    cluster.wait_until(limits::RECOVER, "n2 counts again", || {
        cluster.status()?.cohort().contains("n2").then_some(())
    })?;
    sql_through(cluster.login(), gateway, "INSERT INTO filler VALUES ('y')")?;
    let at_n3 = cluster.node("n3")?.socket_dir();
    let is_behind = local::one(&at_n3, "SELECT to_regclass('public.filler') IS NULL")?;
    ensure!(is_behind == "t", "the commit waited until n3 had caught up");
    cluster.heal();
    cluster.wait_healthy()?;
    Ok(())
}

/// This function sleeps only on a standby.
const RESTS: &str = "CREATE FUNCTION rests() RETURNS text STABLE LANGUAGE plpgsql AS $$ BEGIN
        IF pg_is_in_recovery() THEN PERFORM pg_sleep(2); END IF; RETURN 'rested'; END $$;
    CREATE VIEW rest AS SELECT rests()";
/// Longest time of reads that were running on a lost host: 3 s until the gateway repeats them, 2 s
/// of sleep on another standby, and a reserve for busy machines. The connection itself would fail
/// only after 10 s.
const READS_MOVE: Duration = Duration::from_secs(8);

#[test]
#[ignore = "long"]
fn reads_leave_a_standby_that_is_lost() -> Result<()> {
    let scenario = Scenario::new(
        "a standby's host is lost while no client writes: another node answers its running reads, \
         and it gets no new ones",
    );
    let mut cluster = Cluster::of(3).start()?;
    let writer = cluster.wait_healthy()?.writer.unwrap_or_default();
    let lost = standbys(&cluster)?.swap_remove(0);
    let gateway = cluster.gateways(&[&writer]).swap_remove(0).addr;
    sql_through(cluster.login(), gateway, RESTS)?;
    let socket = cluster.node(&lost)?.socket_dir();
    let level = [("options", "-c quorate.consistency=read_your_writes")];
    let open = |_| Session::with(gateway, cluster.login(), &level);
    let mut sessions = (0..6).map(open).collect::<Result<Vec<_>>>()?;
    cluster.wait_until(limits::RECOVER, "reads are under way there", || {
        for session in &mut sessions {
            session.send_bytes(&framed(b'Q', &text("SELECT * FROM rest"))).ok()?;
        }
        let resting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
        let there = || local::one(&socket, resting).is_ok_and(|n| n != "0").then_some(());
        let there = cluster.wait_until(Duration::from_secs(1), "one of them", there).ok();
        if there.is_none() {
            sessions.iter_mut().for_each(|session| drop(session.answer()));
        }
        there
    })?;
    let begun = Instant::now();
    cluster.host_gone(&lost)?;
    for session in &mut sessions {
        let answer = session.answer()?.ok()?;
        ensure!(answer.value().as_deref() == Some("rested"), "{answer}");
    }
    let took = begun.elapsed();
    ensure!(took < READS_MOVE, "reads on the lost host took {took:?}");
    scenario.step(format!("they were done within {took:?}"));
    let begun = Instant::now();
    for _ in 0..10 {
        for session in &mut sessions {
            session.simple("SELECT 1")?.ok()?;
        }
    }
    let took = begun.elapsed();
    ensure!(took < Duration::from_secs(2), "reads behind them took {took:?}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn log_is_kept_for_a_standby_that_is_away() -> Result<()> {
    let scenario = Scenario::new(
        "a standby is lost, and much WAL is written: both other nodes keep more WAL until the \
         standby has caught up",
    );
    let mut cluster = Cluster::of(3).start()?;
    let writer = cluster.wait_healthy()?.writer.unwrap_or_default();
    let lost = standbys(&cluster)?.swap_remove(0);
    let keep = |cluster: &Cluster, wanted: &str| {
        for node in cluster.data_nodes_up() {
            let what = format!("{} keeps {wanted}", node.name());
            cluster.wait_until(limits::RECOVER, &what, || {
                let value = local::one(&node.socket_dir(), "SHOW wal_keep_size").ok()?;
                (value == wanted).then_some(())
            })?;
        }
        anyhow::Ok(())
    };
    keep(&cluster, "512MB")?;
    cluster.host_gone(&lost)?;
    // 300 MB: more than half of the WAL that every node keeps.
    let write = "SELECT count(pg_logical_emit_message(false, 'e2e', repeat('x', 1048576))) \
                 FROM generate_series(1, 300)";
    local::query_within(&cluster.node(&writer)?.socket_dir(), write, limits::RECOVER)?;
    keep(&cluster, "1GB")?;
    scenario.step(format!("1 GB is kept while {lost} is away"));
    cluster.restart(&lost)?;
    cluster.wait_healthy()?;
    keep(&cluster, "512MB")?;
    scenario.step("and 512 MB when it is back");
    Ok(())
}
