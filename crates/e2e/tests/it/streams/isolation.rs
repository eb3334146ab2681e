//! What a consumer must not see, and must not harm.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_e2e::cable::Affected;
use quorate_e2e::{Cluster, Scenario, limits, local};

use super::replica::Replica;
use super::{Consumer, last_token, report, sql, wait_finding};

/// SQL that inserts this many rows of a kilobyte.
fn rows(count: u32) -> String {
    format!("INSERT INTO t (body) SELECT repeat('x', 1000) FROM generate_series(1, {count})")
}

const TABLE: &str = "CREATE TABLE t (id serial PRIMARY KEY, body text)";

#[test]
#[ignore = "long"]
fn a_stuck_consumer_harms_nobody_else() -> Result<()> {
    let scenario =
        Scenario::new("a consumer stops reading: migrations, other streams and a switchover go on");
    let cluster = Cluster::of(3).start()?;
    sql(&cluster, &format!("{TABLE}; {}", rows(40_000)))?;
    let stuck = Consumer::create(&cluster, "stuck", "t", &["--max-bytes", "32MB"])?;
    let mut events = stuck.open(&cluster, "")?;
    events.find(|it| it["op"] == "read").context("no row")?;
    stuck.is_rejected(&cluster, "", 409, "another consumer")?;
    sql(&cluster, "SET LOCAL lock_timeout = '10s'; TRUNCATE t")?;
    let last = events.last().context("no error")?;
    ensure!(last["retry"] == true && last.to_string().contains("gave way"), "{last}");
    scenario.step("a stuck snapshot gave way to TRUNCATE");

    let healthy = Consumer::create(&cluster, "healthy", "t", &[])?;
    let (mut replica, snapshot) = (Replica::default(), healthy.read(&cluster, "")?);
    let mut events = stuck.open(&cluster, "")?;
    let token = last_token(events.find(|it| it["op"] == "snapshot_end").as_slice())?;
    sql(&cluster, &rows(40_000))?;
    let after = format!("after={}", last_token(&snapshot)?);
    replica.take(&healthy.read(&cluster, &after)?);
    replica.check(&cluster, "t", "t")?;
    wait_finding(&cluster, "stream-gap")?;
    stuck.is_rejected(&cluster, &format!("after={token}"), 410, "WAL budget")?;
    ensure!(report(&cluster, "healthy").context("no report")?["gap"].is_null());
    scenario.step("the other stream got all rows, and only the stuck one lost its slot");

    let mut events = healthy.open(&cluster, &after)?;
    events.find(|it| it["op"] == "insert").context("no row")?;
    let writer = cluster.wait_writer()?;
    scenario.step(cluster.command_until_done(&writer, &["switchover"])?);
    cluster.wait_other_writer(&writer)?;
    cluster.check_logs()
}

#[test]
#[ignore = "long"]
fn a_commit_that_only_the_writer_has_is_withheld() -> Result<()> {
    let _scenario = Scenario::new(
        "no standby receives WAL: neither a small nor a large commit reaches a consumer",
    );
    let cluster = Cluster::of(3).start()?;
    sql(&cluster, &format!("{TABLE}; GRANT ALL ON t, t_id_seq TO public"))?;
    let writer = cluster.wait_writer()?;
    let consumer = Consumer::create(&cluster, "search", "t", &["--no-snapshot"])?;
    let (to, inserts) = std::sync::mpsc::channel();
    let mut events = consumer.open(&cluster, "")?;
    events.find(|it| it["op"] == "heartbeat").context("no heartbeat")?;
    std::thread::spawn(move || {
        events.filter(|it| it["op"] == "insert").try_for_each(|it| to.send(it))
    });
    for count in [1, 500] {
        cluster.wait_healthy()?;
        // Frozen standbys would not do: their nodes restart them.
        cluster.partition_for(&writer, &Affected::Only(["wal"].into()));
        local::query(
            &cluster.node(&writer)?.socket_dir(),
            &format!("SET synchronous_commit = local; {}", rows(count)),
        )?;
        let early = inserts.recv_timeout(Duration::from_millis(1500));
        cluster.heal();
        ensure!(early.is_err(), "a commit of {count} rows arrived before a standby had it");
        (0..count).try_for_each(|_| inserts.recv_timeout(limits::RECOVER).map(drop))?;
    }
    Ok(())
}
