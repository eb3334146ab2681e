//! Standbys that replay more slowly than clients write.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_e2e::wire::{Session, framed, text};
use quorate_e2e::{Cluster, Scenario, limits, local, process};
use rustix::process::{Pid, Signal};
use serde_json::Value;

use crate::common::{ask, flows, patient, settle, standbys, wait_finding};

const TABLE: &str = "CREATE TABLE batch AS SELECT generate_series(1, 5000) AS n; \
                     GRANT SELECT ON batch TO PUBLIC";
const UPDATE: &str = "UPDATE batch SET n = n + 1";
/// How long a braked startup process stands still, and how long it then runs.
const BRAKE: (Duration, Duration) = (Duration::from_millis(200), Duration::from_millis(2));

fn session(cluster: &Cluster, node: &str) -> Result<Session> {
    Session::within(cluster.node(node)?.gateway(), cluster.login(), &[], limits::REJOIN)
}

fn status(cluster: &Cluster) -> Value {
    ask(cluster, "n1", "/api/status").unwrap_or_default()
}

/// Waits for a condition on the part `replay` of n1's report as the writer.
fn wait_report(cluster: &Cluster, what: &str, holds: impl Fn(&Value) -> bool) -> Result<()> {
    let report = || status(cluster)["nodes"]["n1"]["status"]["writer"]["replay"].take();
    cluster.wait_until(limits::REJOIN, what, || holds(&report()).then_some(()))
}

fn startup_process(cluster: &Cluster, node: &str) -> Result<Pid> {
    let sql = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'startup'";
    Pid::from_raw(local::one(&cluster.node(node)?.socket_dir(), sql)?.parse()?).context("no pid")
}

/// Runs `test` while another thread repeats `step`.
fn beside<T>(mut step: impl FnMut() + Send, test: impl FnOnce() -> T) -> T {
    let is_over = AtomicBool::new(false);
    scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::SeqCst) {
                step();
            }
        });
        let result = test();
        is_over.store(true, Ordering::SeqCst);
        result
    })
}

fn with_slow_replay(cluster: &Cluster, test: impl FnOnce() -> Result<()>) -> Result<()> {
    let pids = [startup_process(cluster, "n2")?, startup_process(cluster, "n3")?];
    let brake = || {
        process::signal_all(&pids, Signal::STOP);
        sleep(BRAKE.0);
        process::signal_all(&pids, Signal::CONT);
        sleep(BRAKE.1);
    };
    beside(brake, test)
}

fn with_batch_job(cluster: &Cluster, test: impl FnOnce() -> Result<()>) -> Result<()> {
    let mut job = session(cluster, "n2")?;
    beside(move || drop(job.simple(UPDATE)), test)
}

fn start(document: &str) -> Result<Cluster> {
    let cluster = Cluster::of(3).start()?;
    ensure!(cluster.wait_writer()? == "n1", "n1 does not write at first");
    cluster.apply("n1", document)?;
    session(&cluster, "n1")?.simple(TABLE)?.ok()?;
    Ok(cluster)
}

#[test]
fn a_batch_job_is_paced_and_a_switchover_makes_its_moment() -> Result<()> {
    let scenario = Scenario::new(
        "a batch job outruns both standbys: Quorate slows it, and a switchover waits for their \
         replay while the job goes on",
    );
    let cluster = start("")?;
    let workload = cluster.workload(patient(), &["n3"]);
    with_slow_replay(&cluster, || {
        with_batch_job(&cluster, || {
            scenario.step(wait_finding(&cluster, "n3", "writes-paced/")?);
            wait_report(&cluster, "only large transactions are slowed", |report| {
                let pace = &report["pace"];
                pace["large_percent"].as_u64() > Some(50) && pace["small_percent"] == 0
            })?;
            flows(&cluster, &workload)?;
            cluster.command("n1", &["switchover"]).map(drop).or_else(|e| cluster.explain(e))
        })
    })?;
    let events = ask(&cluster, "n1", "/api/events").context("no events")?.to_string();
    ensure!(events.contains("writes-paced"), "{events}");
    settle(&scenario, &cluster, workload)
}

#[test]
#[ignore = "long"]
fn a_writer_that_the_next_one_needs_has_a_late_checkpoint() -> Result<()> {
    let _scenario = Scenario::new(
        "only a switchover whose first commit needs the former writer runs a second checkpoint",
    );
    let cluster = start("")?;
    let checkpoints = |from: &str, to: &str| {
        let log = cluster.node(from)?.dir().join("pg/postgresql.log");
        let before = std::fs::read_to_string(&log)?.len();
        cluster.command(from, &["switchover", "--to", to])?;
        let text = std::fs::read_to_string(&log)?;
        let requested = |line: &&str| line.contains("checkpoint starting") && line.contains("wait");
        anyhow::Ok(text[before..].lines().filter(requested).count())
    };
    ensure!(checkpoints("n1", "n2")? == 1);
    cluster.wait_healthy()?;
    local::pause_replay(&cluster.node("n3")?.socket_dir())?;
    wait_finding(&cluster, "n2", "replay-paused/n3")?;
    ensure!(checkpoints("n2", "n1")? == 2);
    Ok(())
}

#[test]
#[ignore = "long"]
fn the_writer_bounds_its_own_replay_after_a_crash() -> Result<()> {
    let _scenario = Scenario::new("a sized writer learns that standbys replay slowly");
    let binary = quorate_e2e::binary::Binary::find()?.with_env("QUORATE_SMALL", "false");
    let cluster = Cluster::of(3).binary(binary).below(&std::env::temp_dir()).start()?;
    session(&cluster, "n1")?.simple(TABLE)?.ok()?;
    let socket = cluster.node("n1")?.socket_dir();
    let size =
        || local::one(&socket, "SELECT pg_size_bytes(current_setting('max_wal_size')) >> 20");
    ensure!(size()?.parse::<u32>()? > 1024, "this test needs a disk of more than 20 GB");
    with_slow_replay(&cluster, || {
        with_batch_job(&cluster, || {
            let is_lowered = || (size().ok()? == "1024").then_some(());
            cluster.wait_until(limits::REJOIN, "max_wal_size is lowered", is_lowered)
        })
    })
}

/// Slow transactions, and whether they write much WAL. Even a busy node must see those without a block.
const TRANSACTIONS: [(&[&str], bool); 6] = [
    (&["BEGIN", "SELECT fill()", "COMMIT"], true),
    (&["SELECT fill()"], true),
    (&["BEGIN", "SELECT set_config('app.tenant', '7', true), pg_sleep(0.1)", "COMMIT"], false),
    (&["SELECT set_config('app.tenant', '7', true), pg_sleep(0.1)"], false),
    (&["BEGIN", "SELECT FROM batch LIMIT 1 FOR UPDATE", "SELECT pg_sleep(0.1)", "COMMIT"], false),
    (&["INSERT INTO scratch SELECT generate_series(1, 5000); SELECT pg_sleep(0.5)"], false),
];

#[test]
#[ignore = "long"]
fn each_gateway_charges_a_session_for_its_wal() -> Result<()> {
    let cluster = start("")?;
    // The function writes in a subtransaction, and reports no rows.
    let schema = "CREATE UNLOGGED TABLE scratch (n int);
        CREATE FUNCTION fill() RETURNS void LANGUAGE plpgsql AS $$BEGIN
            INSERT INTO batch SELECT generate_series(1, 5000); PERFORM pg_sleep(0.5);
        EXCEPTION WHEN unique_violation THEN END$$";
    let mut admin = session(&cluster, "n1")?;
    admin.simple(schema)?.ok()?;
    with_slow_replay(&cluster, || {
        admin.simple("CREATE TABLE migrated AS SELECT generate_series(1, 2000000)")?.ok()?;
        wait_report(&cluster, "the pace is lowest", |it| it["pace"]["large_percent"] == 3100)?;
        for node in ["n1", "n2"] {
            for (statements, is_large) in TRANSACTIONS {
                let mut client = session(&cluster, node)?;
                statements.iter().try_for_each(|sql| client.simple(sql)?.ok().map(drop))?;
                client.set_limit(Duration::from_millis(1500))?;
                let waits = client.simple("DELETE FROM batch WHERE false").is_err();
                ensure!(waits == is_large, "through {node}, waits is {waits} after {statements:?}");
            }
        }
        Ok(())
    })
}

#[test]
fn a_long_backlog_is_a_finding_and_its_replay_shows_progress() -> Result<()> {
    let scenario = Scenario::new(
        "without a budget, a batch job leaves the standbys a long backlog: a finding gives the \
         forecast, and after a crash they show how far their replay is",
    );
    let cluster = start("replay_budget_ms = 0")?;
    let workload = cluster.workload(patient(), &["n3"]);
    with_slow_replay(&cluster, || {
        with_batch_job(&cluster, || {
            scenario.step(wait_finding(&cluster, "n3", "slow-failover/")?);
            wait_report(&cluster, "nobody is slowed", |it| it["pace"]["large_percent"] == 0)
        })?;
        ensure!(status(&cluster)["failover_forecast_ms"].as_u64() > Some(2000), "no forecast");
        cluster.kill_postmaster("n1")?;
        let progress = |node: &str| {
            let text = status(&cluster)["nodes"][node]["status"]["progress"].to_string();
            text.contains("MB of WAL replayed").then_some(text)
        };
        let any = || progress("n2").or_else(|| progress("n3"));
        scenario.step(cluster.wait_until(limits::RECOVER, "replay shows progress", any)?);
        Ok(())
    })?;
    flows(&cluster, &workload)?;
    settle(&scenario, &cluster, workload)
}

#[test]
fn a_paused_standby_slows_nobody() -> Result<()> {
    let scenario = Scenario::new(
        "one standby's replay is paused under a batch job: a finding names it, writes keep their \
         rate, and a switchover to it is refused",
    );
    let cluster = start("replay_budget_ms = 2000")?;
    local::pause_replay(&cluster.node("n3")?.socket_dir())?;
    let mut job = session(&cluster, "n2")?;
    let write = "SELECT pg_logical_emit_message(true, 'x', repeat('x', 1000000))";
    let has_backlog = |report: &Value| report["backlogs"]["n3"]["ms"].as_u64() > Some(1000);
    beside(|| drop(job.simple(write)), || wait_report(&cluster, "n3 is behind", has_backlog))?;
    scenario.step(wait_finding(&cluster, "n1", "replay-unbounded/n3")?);
    wait_report(&cluster, "nobody is slowed", |it| it["pace"]["large_percent"] == 0)?;
    cluster.refuses("n1", &["switchover", "--to", "n3"], &["n3", "its replay stands still"])
}

#[test]
fn no_query_on_a_standby_delays_a_failover() -> Result<()> {
    let scenario = Scenario::new(
        "both standbys let queries delay replay without limit, and one does on each: after the loss \
         of the writer, Quorate ends the queries",
    );
    let mut cluster = start("[nodes]\nn2.conflict_delay_ms = 0\nn3.conflict_delay_ms = 0")?;
    let mut readers = Vec::new();
    let wait_for = |node: &str, condition: &str| {
        let sql = format!("SELECT count(*) FROM pg_stat_activity WHERE {condition}");
        let dir = cluster.node(node)?.socket_dir();
        let found = || local::one(&dir, &sql).ok().filter(|count| count != "0");
        cluster.wait_until(limits::RECOVER, condition, found)
    };
    for node in standbys(&cluster)? {
        wait_for(&node, "EXISTS (SELECT FROM pg_class WHERE relname = 'batch')")?;
        let socket = cluster.node(&node)?.socket_dir();
        let mut reader = Session::open(socket.as_path(), cluster.login())?;
        reader.send_bytes(&framed(b'Q', &text("SELECT pg_sleep(600) FROM batch")))?;
        wait_for(&node, "wait_event = 'PgSleep'")?;
        readers.push(reader);
    }
    session(&cluster, "n1")?.simple("TRUNCATE batch")?.ok()?;
    for node in ["n2", "n3"] {
        wait_for(node, "backend_type = 'startup' AND wait_event_type = 'Lock'")?;
    }
    cluster.host_gone("n1")?;
    let writer = cluster.wait_other_writer("n1")?;
    scenario.step(format!("{writer} writes"));
    ensure!(session(&cluster, &writer)?.value("SELECT count(*) FROM batch")? == "0");
    Ok(())
}

#[test]
fn a_copy_keeps_its_rate_and_shows_progress() -> Result<()> {
    let scenario = Scenario::new("a node is rebuilt with at most 4 MB a second");
    let cluster = start("clone_max_rate_mb = 4")?;
    let began = Instant::now();
    cluster.command("n1", &["rebuild", "n3", "--yes"])?;
    scenario.step(cluster.wait_until(limits::REJOIN, "the copy shows an estimate", || {
        let text = status(&cluster)["nodes"]["n3"]["status"]["progress"].to_string();
        (text.contains("MB copied") && text.contains("left, about")).then_some(text)
    })?);
    cluster.wait_healthy()?;
    // An empty cluster has more than 20 MB.
    ensure!(began.elapsed() > Duration::from_secs(5), "it took only {:?}", began.elapsed());
    Ok(())
}
