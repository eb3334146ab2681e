//! An upgrade takes streams, slots and subscriptions along.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, ensure};
use quorate_e2e::needs::new_major;
use quorate_e2e::{Cluster, Scenario, check, limits, local, needs};

use super::{MAJOR, session, upgradable, upgrade};
use crate::backups::write;
use crate::common::{flows, patient};
use crate::streams::readers::{Reader, Recvlogical, create_stream};
use crate::subscriptions::{Publisher, shop};
use crate::users_objects::as_superuser;

const KEYED: &str = "ALTER TABLE workload ADD PRIMARY KEY (id)";

/// Runs a step under load, and checks that no acknowledged row is lost.
fn under_load(cluster: &Cluster, step: &[&str]) -> Result<()> {
    let workload = cluster.workload(patient(), &[]);
    flows(cluster, &workload)?;
    let report = upgrade(cluster, step)?;
    println!("{step:?}: clients waited for {} ms", report["upgrade"]["progress"]["pause_ms"]);
    flows(cluster, &workload)?;
    let missing = check::judge(cluster, &workload.stop())?.missing;
    ensure!(missing.is_empty(), "{missing:?}");
    Ok(())
}

/// A stream's slot stays active for a moment after its consumer has left.
fn wait_unread(cluster: &Cluster, stream: &str) -> Result<()> {
    let socket = cluster.node("n1")?.socket_dir();
    let is_read =
        format!("SELECT bool_or(active) FROM pg_replication_slots WHERE slot_name ~ '{stream}'");
    cluster.wait_until(limits::RECOVER, "the stream has no consumer", || {
        (local::one(&socket, &is_read).ok()? == "f").then_some(())
    })
}

/// Keeps a stream's slot active without a consumer, as Quorate does for a moment when it advances it.
fn while_advanced(cluster: &Cluster, stream: &str, act: impl FnOnce() -> Result<()>) -> Result<()> {
    let sql = format!(
        "SET log_min_messages = fatal;
         SELECT count(pg_replication_slot_advance(slot_name, confirmed_flush_lsn))
         FROM pg_replication_slots, generate_series(1, 20000) WHERE slot_name ~ '{stream}'"
    );
    let advance = || as_superuser(cluster, "n1", &sql);
    // It fails while Quorate itself has the slot.
    cluster.wait_until(limits::RECOVER, "the slot can be advanced", || advance().ok())?;
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                let _ = advance();
            }
        });
        let result = act();
        is_done.store(true, Ordering::Relaxed);
        result
    })
}

fn has_no_slot_in_a_spare(cluster: &Cluster) -> Result<()> {
    cluster.wait_until(limits::REJOIN, "the spares have no slots", || {
        let slots = |node: &quorate_e2e::cluster::Node| {
            let dir = node.socket_dir().with_file_name("run-next");
            local::one(&dir, "SELECT count(*) FROM pg_replication_slots").ok()
        };
        cluster.nodes().iter().all(|node| slots(node).as_deref() == Some("0")).then_some(())
    })
}

#[test]
#[ignore = "long, pg18, pg-old, 2 min"]
fn consumers_and_a_subscription_continue_there_and_back() -> Result<()> {
    let scenario =
        Scenario::new("a stream, pg_recvlogical and a subscription run through three switches");
    let (cluster, old) = upgradable(2)?;
    write(&cluster, KEYED)?;
    let publisher = Publisher::start(&cluster)?;
    let _load = publisher.load()?;
    let peer = Recvlogical::start(&needs::pg18()?, &[&cluster])?;
    create_stream(&cluster, "search", "workload")?;
    upgrade(&cluster, &["prepare", new_major()?])?;

    scenario.step("a stream without a consumer keeps the switch from holding any client");
    write(&cluster, "INSERT INTO workload VALUES (-1, 0)")?;
    let file = cluster.dir().join("events");
    cluster.command(
        "n1",
        &["stream", "read", "search", "--no-follow", "--output", &file.to_string_lossy()],
    )?;
    wait_unread(&cluster, "search")?;
    while_advanced(&cluster, "search", || {
        let words = ["stream search cannot continue", "--accept-gaps"];
        cluster.refuses("n1", &["upgrade", "switch"], &words)
    })?;
    let mut reader = Reader::start(&cluster, "n2", "search", &file)?;
    write(&cluster, "INSERT INTO workload VALUES (-2, 0)")?;
    reader.check(&cluster, &["workload"])?;

    under_load(&cluster, &["switch"])?;
    reader.check(&cluster, &["workload"])?;
    scenario.step(format!("pg_recvlogical has all {} rows", peer.check(&cluster)?));
    publisher.check(&cluster)?;
    has_no_slot_in_a_spare(&cluster)?;

    scenario.step("the way back would shrink the positions of pg_recvlogical");
    super::wait_ready(&cluster)?;
    cluster.refuses("n1", &["upgrade", "back"], &["slot peer cannot continue", "would shrink"])?;
    under_load(&cluster, &["back", "--accept-gaps"])?;
    ensure!(session(&cluster, "n1", "postgres")?.value(MAJOR)? == old);
    let gap = cluster.command("n1", &["slots"])?["records"]["peer"]["gap"].take();
    ensure!(gap["cause"] == "upgrade", "{gap}");
    reader.check(&cluster, &["workload"])?;
    publisher.check(&cluster)?;

    super::wait_ready(&cluster)?;
    under_load(&cluster, &["switch"])?;
    upgrade(&cluster, &["finish", "--yes"])?;
    reader.check(&cluster, &["workload"])?;
    publisher.check(&cluster)?;
    reader.check_undisturbed()
}

#[test]
#[ignore = "long, pg18, pg-old, 1 min"]
fn the_simple_way_takes_them_along_too() -> Result<()> {
    let _scenario =
        Scenario::new("one stream continues, and one without a consumer ends with a gap");
    let (cluster, _) = upgradable(1)?;
    write(&cluster, KEYED)?;
    let publisher = Publisher::start(&cluster)?;
    let _load = publisher.load()?;
    let peer = Recvlogical::start(&needs::pg18()?, &[&cluster])?;
    create_stream(&cluster, "search", "workload")?;
    let [file, nightly] = ["events", "nightly"].map(|name| cluster.dir().join(name));
    let mut reader = Reader::start(&cluster, "n1", "search", &file)?;
    create_stream(&cluster, "nightly", "workload")?;
    let once = ["stream", "read", "nightly", "--no-follow", "--output", &nightly.to_string_lossy()];
    cluster.command("n1", &once)?;
    wait_unread(&cluster, "nightly")?;
    let simple = ["upgrade", "switch", "--simple", new_major()?];
    cluster.refuses("n1", &simple, &["stream nightly cannot continue"])?;
    under_load(&cluster, &["switch", "--simple", new_major()?, "--accept-gaps"])?;
    reader.check(&cluster, &["workload"])?;
    reader.check_undisturbed()?;
    peer.check(&cluster)?;
    publisher.check(&cluster)?;
    ensure!(shop(&cluster, MAJOR)? == new_major()?);
    cluster.refuses("n1", &once, &["has a gap", "another major version"])?;
    cluster.command("n1", &["stream", "reset", "nightly"])?;
    Reader::start(&cluster, "n1", "nightly", &cluster.dir().join("anew"))?
        .check(&cluster, &["workload"])
}
