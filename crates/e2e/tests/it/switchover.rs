//! What a switchover leaves for the former writer to do.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use quorate_e2e::{Cluster, Scenario, limits, local};
use rustix::process::Signal;

use crate::common::{flows, patient, settle};

/// Writes past the gateway and waits for no standby, as vacuum does.
const BACKGROUND: &str = "DO $$ BEGIN SET synchronous_commit = local; FOR n IN 1..20000 LOOP
    PERFORM pg_logical_emit_message(true, 'x', repeat('x', 3000)); COMMIT; PERFORM pg_sleep(0.001);
    END LOOP; END $$";

fn leaves_nothing_to_undo(cluster: &Cluster, document: &str) -> Result<()> {
    let scenario = Scenario::new("the writer's WAL grows until its server stops");
    cluster.apply("n1", &format!("{document}\n[gateway]\ndrain_ms = 0\nhold_ms = 4000"))?;
    let workload = cluster.workload(patient(), &[]);
    for (old, new) in [("n1", "n2"), ("n2", "n1")].repeat(2) {
        cluster.wait_healthy()?;
        flows(cluster, &workload)?;
        let socket = cluster.node(old)?.socket_dir();
        let work =
            std::thread::spawn(move || local::query_within(&socket, BACKGROUND, limits::REJOIN));
        std::thread::sleep(Duration::from_millis(500));
        ensure!(!work.is_finished(), "the background work has ended: {:?}", work.join());
        // The coordinator moves away from each new writer, and can lose a request meanwhile.
        cluster.command_until_done(old, &["switchover", "--to", new])?;
        cluster.wait_healthy()?;
        ensure!(!cluster.node(old)?.log().contains("diverged"), "{old} had WAL that {new} lacked");
    }
    settle(&scenario, cluster, workload)
}

#[test]
#[ignore = "long"]
fn the_successor_gets_the_wal_of_background_work() -> Result<()> {
    leaves_nothing_to_undo(&Cluster::of(3).start()?, "overlap_flush = false")
}

#[test]
#[ignore = "long"]
fn the_only_standby_gets_it_beside_its_tail() -> Result<()> {
    leaves_nothing_to_undo(&Cluster::of(2).witness().start()?, "overlap_flush = true")
}

#[test]
fn a_start_flushes_file_systems_unless_the_user_prefers_files() -> Result<()> {
    let cluster = Cluster::of(1).below("/dev/shm".as_ref()).start()?;
    let socket = cluster.node("n1")?.socket_dir();
    let method = || local::one(&socket, "SHOW recovery_init_sync_method");
    ensure!(method()? == "syncfs");
    cluster.command("n1", &["config", "set", "postgresql.recovery_init_sync_method", "fsync"])?;
    cluster.wait_until(limits::RECOVER, "the user's value holds", || {
        (method().ok()? == "fsync").then_some(())
    })
}

#[test]
#[ignore = "long"]
fn a_writer_that_stops_with_all_others_awaits_no_successor() -> Result<()> {
    let _scenario =
        Scenario::new("the standbys stop just after the writer has planned its switchover");
    let mut cluster = Cluster::of(3).start()?;
    cluster.wait_healthy()?;
    let mut client = crate::major_version::session(&cluster, "n1", "postgres")?;
    client.simple("BEGIN; SELECT txid_current()")?.ok()?;
    cluster.signal_quorate("n1", Signal::TERM)?;
    crate::common::wait_finding(&cluster, "n1", "switchover")?;
    cluster.signal_quorate("n2", Signal::TERM)?;
    cluster.stop_quorate("n3")?;
    cluster.wait_ended("n2")?;
    drop(client);
    let began = Instant::now();
    ensure!(cluster.wait_ended("n1")? == Some(0));
    ensure!(began.elapsed() < Duration::from_secs(15), "it took {:?}", began.elapsed());
    Ok(())
}
