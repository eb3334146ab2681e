//! An archive that is away, and other tools that archive beside it.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use quorate_e2e::{Cluster, Scenario, limits, local, postgres};

use crate::backups::{PRECIOUS, ROWS, archive, forget, now, restore, through, write};
use crate::common::{ask, flows, patient, settle, wait_alert};

#[test]
#[ignore = "long"]
fn commits_go_on_while_the_archive_is_away_and_it_is_whole_afterwards() -> Result<()> {
    let scenario = Scenario::new(
        "the archive is gone for over a minute, and the writer is lost meanwhile: commits go on, an alert \
         names the cause, and afterwards a moment of the outage can be restored",
    );
    let mut cluster = Cluster::of(3).start()?;
    let dir = archive(&cluster, "")?;
    write(&cluster, PRECIOUS)?;
    cluster.command("n1", &["backup"]).or_else(|e| cluster.explain(e))?;
    let workload = cluster.workload(patient(), &[]);
    let aside = dir.with_file_name("aside");
    std::fs::rename(&dir, &aside)?;
    write(&cluster, "INSERT INTO precious VALUES (43)")?;
    let moment = now(&cluster)?;
    write(&cluster, "DROP TABLE precious")?;
    let old = cluster.wait_writer()?;
    cluster.kill_quorate(&old)?;
    let new = cluster.wait_other_writer(&old)?;
    cluster.restart(&old)?;
    let alert = format!("archive-behind/{new}");
    wait_alert(&cluster, &new, &alert, true)?;
    flows(&cluster, &workload)?;
    let alerts = ask(&cluster, &new, "/api/alerts").context("no alerts")?.to_string();
    ensure!(alerts.contains("archive does not exist"), "{alerts}");
    std::fs::rename(&aside, &dir)?;
    wait_alert(&cluster, &new, &alert, false)?;
    let (told, past) = restore(&cluster, &new, "past", &["--to", &moment])?;
    ensure!(local::one(&past, ROWS)? == "42,43" && told["missed"].is_null(), "{told}");
    let listed = cluster.command(&new, &["backup", "list"])?;
    ensure!(listed["restorable"]["gaps"].as_array().is_some_and(Vec::is_empty), "{listed}");
    settle(&scenario, &cluster, workload)
}

#[test]
#[ignore = "long"]
fn a_gap_in_the_archive_is_reported_and_closed_by_a_new_backup() -> Result<()> {
    /// Segments of 4 MB: more than the 512 MB that a node always keeps.
    const SEGMENTS: usize = 150;
    let scenario = Scenario::new(
        "the archive is gone while the writer writes more WAL than it may keep: the gap is reported, and a \
         new backup begins by itself",
    );
    let cluster = Cluster::of(1).start()?;
    let dir = archive(&cluster, "[disk]\nkeep_bytes = 536870912\n")?;
    write(&cluster, PRECIOUS)?;
    cluster.command("n1", &["backup"]).or_else(|e| cluster.explain(e))?;
    let aside = dir.with_file_name("aside");
    std::fs::rename(&dir, &aside)?;
    let socket = cluster.node("n1")?.socket_dir();
    for _ in 0..SEGMENTS {
        local::query(&socket, "SELECT pg_logical_emit_message(true, '', ''), pg_switch_wal()")?;
    }
    cluster.wait_until(limits::REJOIN, "the writer gives the WAL up", || {
        ask(&cluster, "n1", "/api/events")?.to_string().contains("log-given-up").then_some(())
    })?;
    cluster.wait_until(limits::REJOIN, "PostgreSQL has removed it", || {
        local::query(&socket, "CHECKPOINT").ok()?;
        let sql = "SELECT min(name) > pg_walfile_name(pg_current_wal_lsn() - 140 * 4194304) \
                   FROM pg_ls_waldir() WHERE length(name) = 24";
        local::one(&socket, sql).ok().filter(|is_gone| is_gone == "t")
    })?;
    write(&cluster, "INSERT INTO precious VALUES (43)")?;
    std::fs::rename(&aside, &dir)?;
    let listed = cluster.wait_until(limits::REJOIN, "a second backup is there", || {
        ask(&cluster, "n1", "/api/backups").filter(|listed| !listed["backups"][1].is_null())
    })?;
    ensure!(listed["restorable"]["gaps"].as_array().is_some_and(|g| g.len() == 1), "{listed}");
    scenario.step(format!("the gap: {}", listed["restorable"]["gaps"]));
    let (told, end) = restore(&cluster, "n1", "end", &[])?;
    ensure!(local::one(&end, ROWS)? == "42,43" && told["missed"].is_null(), "{told}");
    forget(&cluster, "end")?;
    cluster.check_logs()
}

#[test]
#[ignore = "long"]
fn pg_receivewal_through_a_gateway_gets_the_same_wal_and_restores_it() -> Result<()> {
    let scenario = Scenario::new(
        "pg_basebackup and pg_receivewal use a standby's gateway while Quorate archives: both archives have \
         the same bytes, and PostgreSQL alone restores theirs",
    );
    let cluster = Cluster::of(2).start()?;
    let ours = archive(&cluster, "")?;
    let writer = cluster.wait_writer()?;
    let (standby, socket) =
        (cluster.others(&writer).remove(0), cluster.node(&writer)?.socket_dir());
    let own = cluster.dir().join("theirs");
    let (wal, data) = (own.join("wal"), own.join("data"));
    let owner = std::os::unix::fs::MetadataExt::uid(&cluster.node(&writer)?.data_dir().metadata()?);
    for dir in [&own, &wal] {
        std::fs::create_dir(dir)?;
        std::os::unix::fs::chown(dir, Some(owner), None)?;
    }
    let mut receiver = through(&cluster, &standby, "pg_receivewal")?;
    let mut receiver = receiver.arg("-D").arg(&wal).current_dir(&own).spawn()?;
    let files = || -> Vec<String> {
        let entries = wal.read_dir().into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
    };
    let has = |end: &str| files().iter().any(|name| name.ends_with(end)).then_some(());
    cluster.wait_until(limits::RECOVER, "pg_receivewal streams", || has(".partial"))?;
    let mut copy = through(&cluster, &standby, "pg_basebackup")?;
    ensure!(copy.args(["-X", "none", "-c", "fast", "-D"]).arg(&data).status()?.success());
    write(&cluster, PRECIOUS)?;
    let last = local::one(&socket, "SELECT pg_walfile_name(pg_switch_wal())")?;
    cluster.command(&writer, &["backup", "point", "switched"])?;
    cluster.wait_until(limits::RECOVER, "pg_receivewal has the segment", || has(&last))?;
    receiver.kill()?;
    receiver.wait()?;

    let ours = ours.read_dir()?.next().context("the archive is empty")??.path();
    for name in files().into_iter().filter(|name| name.len() == 24) {
        let stored = ours.join("wal").join(&name[..16]).join(format!("{name}.zst"));
        let stored = Command::new("zstd").arg("-dc").arg(stored).output()?.stdout;
        ensure!(stored == std::fs::read(wal.join(&name))?, "{name} differs");
    }
    let settings = format!(
        "restore_command = 'cp {}/%f %p'\nunix_socket_directories = '{}'\n\
         synchronous_standby_names = ''\n",
        wal.display(),
        own.display()
    );
    std::fs::write(data.join("postgresql.auto.conf"), settings)?;
    let _ = std::fs::remove_file(data.join("standby.signal"));
    std::fs::write(data.join("recovery.signal"), "")?;
    ensure!(
        postgres::program("pg_ctl")?.args(["start", "-w", "-D"]).arg(&data).status()?.success()
    );
    cluster.wait_until(limits::RECOVER, "the restored server has the table", || {
        local::one(&own, ROWS).ok().filter(|rows| rows == "42")
    })?;
    scenario.step("PostgreSQL restored the table from pg_receivewal's files");
    cluster.check_logs()
}
