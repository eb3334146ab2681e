//! Disks with little space, while PostgreSQL writes WAL by itself.

use std::io::Write;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quorate_e2e::{Cluster, Scenario, limits, local, needs, process};

use crate::slots::session;

/// Free space on a node's disk, in megabytes.
pub(crate) fn free(cluster: &Cluster, node: &str) -> Result<u64> {
    let dir = cluster.node(node)?.dir().to_owned();
    let out = Command::new("df").args(["--output=avail", "-B1M"]).arg(dir).output()?;
    let said = String::from_utf8(out.stdout)?;
    Ok(said.lines().nth(1).context("df says nothing")?.trim().parse()?)
}

/// Fills a node's disk except for this many megabytes.
pub(crate) fn leave(cluster: &Cluster, node: &str, megabytes: u64) -> Result<()> {
    let taken = free(cluster, node)?.saturating_sub(megabytes);
    let mut ballast = std::fs::File::create(cluster.node(node)?.dir().join("ballast"))?;
    (0..taken).try_for_each(|_| ballast.write_all(&[0; 1 << 20]))?;
    Ok(())
}

#[test]
#[ignore = "long, mounts"]
fn what_a_server_writes_by_itself_does_not_fill_the_disk() -> Result<()> {
    let scenario = Scenario::new(
        "little disk space is left, so writes stop; PostgreSQL still writes WAL for checkpoints \
         and for hint bits that reads set: it must reuse its segments and keep running",
    );
    needs::mounts()?;
    let cluster = Cluster::of(2).disks(1000).start()?;
    let writer = cluster.wait_healthy()?.writer.context("no writer")?;
    // The standby first: a standby that still has space would become the writer.
    for node in cluster.others(&writer).iter().chain([&writer]) {
        let reserve = cluster.node(node)?.data_dir().with_extension("reserve");
        let there = || reserve.exists().then_some(());
        cluster.wait_until(limits::RECOVER, "there is a reserve", there)?;
        leave(&cluster, node, 60)?;
    }
    let mut client = session(&cluster, &writer)?;
    cluster.wait_until(limits::RECOVER, "writes stop", || {
        (client.simple("CREATE TABLE t ()").ok()?.code() == "53100").then_some(())
    })?;
    let term = cluster.status().context("no status")?.term;
    let data = cluster.node(&writer)?.data_dir();
    let before = process::postmaster(&data)?;
    let at_writer = cluster.node(&writer)?.socket_dir();
    let own = "SELECT pg_logical_emit_message(false, 'own', repeat('x', 1000000)) \
               FROM generate_series(1, 4)";
    for _ in 0..100 {
        local::query(&at_writer, own).or_else(|e| cluster.explain(e))?;
        std::thread::sleep(Duration::from_millis(100));
    }
    scenario.step(format!("after 400 MB of WAL, {} MB are free", free(&cluster, &writer)?));
    ensure!(process::postmaster(&data)? == before, "the server has ended");
    let status = cluster.status().context("no status")?;
    ensure!(status.term == term, "term {} began", status.term);
    for node in ["n1", "n2"] {
        std::fs::remove_file(cluster.node(node)?.dir().join("ballast"))?;
    }
    cluster.wait_until(limits::RECOVER, "writes go on", || {
        client.simple("CREATE TABLE later ()").ok()?.ok().ok()
    })?;
    cluster.wait_healthy()?;
    Ok(())
}
