//! A backlog of WAL, which goes to a bucket several segments at once.

use anyhow::{Context, Result, ensure};
use quorate_e2e::seaweed::{Seaweed, TO};
use quorate_e2e::{Cluster, Scenario, limits, local};

use crate::backup_stores::emulators::write_env;
use crate::backups::{PRECIOUS, ROWS, restore, write};
use crate::common::ask;

#[test]
#[ignore = "long, seaweedfs"]
fn a_backlog_reaches_a_bucket_whole_although_the_writer_is_killed() -> Result<()> {
    let _scenario = Scenario::new(
        "a writer is killed just after it has begun to send a backlog to SeaweedFS: after its restart, \
         the archive has no gap and restores the last commit",
    );
    let store = Seaweed::start()?;
    let mut cluster = Cluster::of(1).start()?;
    write_env(cluster.node("n1")?.dir(), &store.env());
    cluster.apply("n1", &format!("[archive]\nto = {TO:?}\nevery_ms = 4000\n"))?;
    write(&cluster, PRECIOUS)?;
    cluster.command("n1", &["backup"]).or_else(|e| cluster.explain(e))?;
    let status = ask(&cluster, "n1", "/api/status").context("no status")?["backups"].take();
    let folder = status["folder"].as_str().context("no folder")?;
    let socket = cluster.node("n1")?.socket_dir();
    cluster.wait_until(limits::RECOVER, "the writer announces parallel uploads", || {
        local::query(&socket, "SELECT pg_logical_emit_message(true, '', ''), pg_switch_wal()")
            .ok()?;
        store.listing(folder).ok()?.contains("/sending").then_some(())
    })?;
    let term = cluster.term();
    cluster.kill_quorate("n1")?;
    cluster.restart("n1")?;
    cluster.wait_writer_after(term)?;
    write(&cluster, "INSERT INTO precious VALUES (43)")?;
    cluster.command_until_done("n1", &["backup", "point", "caught-up"])?;
    let listed = cluster.command("n1", &["backup", "list"])?;
    ensure!(listed["restorable"]["gaps"].as_array().is_some_and(Vec::is_empty), "{listed}");
    let (told, end) = restore(&cluster, "n1", "end", &[])?;
    ensure!(local::one(&end, ROWS)? == "42,43", "{told}");
    cluster.check_logs()
}
