//! A cluster with two archives.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use quorate_e2e::faulty_bucket::FaultyBucket;
use quorate_e2e::seaweed::{TO, write_env};
use quorate_e2e::{Cluster, limits, local, postgres};
use serde_json::Value;

use crate::backup_stores::emulators::keygen;
use crate::backups::{PRECIOUS, ROWS, archive, forget, restore, write};

fn set(cluster: &Cluster, setting: &str, value: &str) -> Result<()> {
    cluster.command_until_done("n1", &["config", "set", setting, value]).map(drop)
}

fn directory(cluster: &Cluster, name: &str) -> Result<String> {
    let dir = cluster.dir().join(name);
    std::fs::create_dir(&dir)?;
    Ok(dir.display().to_string())
}

/// Waits until an archive can restore from this backup up to now, and returns its list.
fn wait_for(cluster: &Cluster, options: &[&str], backup: &Value) -> Result<Value> {
    cluster.wait_until(limits::REJOIN * 2, "the archive has the backup and all WAL", || {
        let list = cluster.command("n1", &[&["backup", "list"], options].concat()).ok()?;
        let has_it = list["backups"][0]["record"]["id"] == *backup
            && list["backups"][0]["restorable"] == true;
        let is_current =
            list["archived"]["since_ms"] == 0 && list["restorable"]["gaps"][0].is_null();
        (has_it && is_current).then_some(list)
    })
}

fn restored_rows(cluster: &Cluster, options: &[&str]) -> Result<String> {
    let rows = local::one(&restore(cluster, "n1", "restored", options)?.1, ROWS)?;
    forget(cluster, "restored").map(|()| rows)
}

fn folder(list: &Value) -> Result<PathBuf> {
    Ok(list["archive"].as_str().context("no archive")?.into())
}

fn spoil(file: &Path) -> Result<()> {
    let mut bytes = std::fs::read(file)?;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 0x55;
    Ok(std::fs::write(file, bytes)?)
}

#[test]
fn a_second_archive_gets_the_newest_backup_and_mends_a_restore() -> Result<()> {
    let cluster = Cluster::of(1).start()?;
    let first = archive(&cluster, "[backup]\nkeep_monthly = 2")?.display().to_string();
    write(&cluster, PRECIOUS)?;
    let id = cluster.command_until_done("n1", &["backup"])?["backup"].take();
    cluster.refuses(
        "n1",
        &["config", "set", "archive.second.to", &first],
        &["use another place"],
    )?;
    let second = directory(&cluster, "second")?;
    set(&cluster, "archive.second.to", &second)?;
    set(&cluster, "archive.second.keep_days", "90")?;
    write(&cluster, "INSERT INTO precious VALUES (43)")?;
    let list = wait_for(&cluster, &["--second"], &id)?;
    ensure!(list["backups"].as_array().map(Vec::len) == Some(1), "{list}");
    let said = cluster.says("n1", &["backup", "list"])?;
    ensure!(
        said.contains("second archive ") && said.contains("the last 90 days, monthly 20"),
        "{said}"
    );
    let said = cluster.says("n1", &["backup", "expire", "--dry-run", "--second"])?;
    ensure!(said.contains("stays: the last 90 days, monthly 20"), "{said}");

    let id = id.as_str().context("no name")?;
    let own = folder(&cluster.command("n1", &["backup", "list"])?)?;
    spoil(&own.join(format!("backup/{id}/base.tar.zst")))?;
    cluster.refuses("n1", &["backup", "verify"], &["base.tar.zst"])?;
    cluster.command("n1", &["backup", "verify", "--second"])?;
    let into = cluster.dir().join("mended").display().to_string();
    let said = cluster.says("n1", &["restore", "--into", &into])?;
    let note = format!(
        "cannot deliver backup/{id}/base.tar.zst, so Quorate takes that file from {second}"
    );
    ensure!(said.contains(&format!("reading {first}")) && said.contains(&note), "{said}");
    ensure!(local::one(&Path::new(&into).join("run"), ROWS)? == "42,43");
    forget(&cluster, "mended")?;
    ensure!(
        restored_rows(&cluster, &["--archive", &first, "--fallback-archive", &second])? == "42,43"
    );
    Ok(())
}

#[test]
#[ignore = "long, 2 min"]
fn each_archive_has_its_own_drill_and_findings_and_is_enough_for_a_new_cluster() -> Result<()> {
    let mut cluster = Cluster::of(3).start()?;
    let second = directory(&cluster, "second")?;
    let first = archive(&cluster, &format!("[archive.second]\nto = {second:?}"))?;
    write(&cluster, PRECIOUS)?;
    let id = cluster.command_until_done("n1", &["backup"])?["backup"].take();
    let copy = folder(&wait_for(&cluster, &["--second"], &id)?)?;
    let (old, term) = (cluster.wait_writer()?, cluster.term());
    cluster.kill_quorate(&old)?;
    cluster.wait_writer_after(term)?;
    cluster.restart(&old)?;
    cluster.wait_healthy()?;
    write(&cluster, "INSERT INTO precious VALUES (43)")?;

    let standby = cluster.others(&cluster.wait_writer()?).pop().context("no standby")?;
    let test_file = copy.join("test").join(&standby);
    std::fs::remove_file(&test_file).and_then(|()| std::fs::create_dir(&test_file))?;
    let said =
        cluster.wait_until(limits::REJOIN * 2, "a standby reports the second archive", || {
            let said = cluster.output(&standby, &["status"]).ok()?.1;
            said.contains(&format!("second archive: {standby} cannot use the archive, so"))
                .then_some(said)
        })?;
    ensure!(said.contains(&format!("{standby} can take over")), "{said}");
    std::fs::remove_dir(&test_file)?;

    let base = copy.join(format!("backup/{}/base.tar.zst", id.as_str().context("no name")?));
    spoil(&base)?;
    cluster.command_until_done("n1", &["drill", "restore", "--no-html"])?;
    cluster.refuses("n1", &["drill", "restore-second", "--no-html"], &["base.tar.zst"])?;
    cluster.wait_until(limits::REJOIN, "only the second archive has a finding", || {
        let said = cluster.output("n1", &["status"]).ok()?.1;
        said.contains("second archive: the restore drill failed").then_some(())
    })?;
    spoil(&base)?;
    cluster.command_until_done("n1", &["drill", "restore-second", "--no-html"])?;

    cluster.command("n1", &["backup", "point", "last"])?;
    drop_all(&mut cluster, &first)?;
    let mut new = Cluster::of(1).without_nodes()?;
    let bin = postgres::bin_dir()?.display().to_string();
    let told = new.init_from(&["--from-archive", &second, "--postgres-bin", &bin])?;
    ensure!(told.to_string().contains("the second archive"), "{told}");
    new.wait_writer_within(limits::START)?;
    ensure!(local::one(&new.node("n1")?.socket_dir(), ROWS)? == "42,43");
    Ok(())
}

fn drop_all(cluster: &mut Cluster, archive: &Path) -> Result<()> {
    ["n1", "n2", "n3"].into_iter().try_for_each(|node| cluster.kill_quorate(node).map(drop))?;
    Ok(std::fs::remove_dir_all(archive)?)
}

#[test]
#[ignore = "long, seaweedfs, age, 4 min"]
fn an_archive_that_hangs_delays_nothing_and_catches_up() -> Result<()> {
    let (bucket, cluster) = (FaultyBucket::start(110)?, Cluster::of(2).start()?);
    let (key, second) = (cluster.dir().join("age.key"), directory(&cluster, "second")?);
    for node in cluster.nodes() {
        write_env(&node.dir().join("archive.env"), &bucket.env())?;
    }
    let public = keygen(&key);
    cluster.apply(
        "n1",
        &format!("[archive]\nto = {TO:?}\nencrypt_to = [{public:?}]\nsecond.to = {second:?}"),
    )?;
    let key = ["--key-file", key.to_str().context("a path of /tmp is text")?];
    bucket.spoil(100);
    write(&cluster, PRECIOUS)?;
    let id = cluster.command_until_done("n1", &["backup"])?["backup"].take();
    wait_for(&cluster, &["--second"], &id)?;

    bucket.hang(true);
    write(&cluster, "INSERT INTO precious VALUES (43)")?;
    cluster.command("n1", &["backup", "point", "during"])?;
    ensure!(restored_rows(&cluster, &[&key[..], &["--to", "during"]].concat())? == "42,43");
    cluster.wait_until(limits::REJOIN * 2, "the first archive is behind", || {
        cluster
            .output("n1", &["status"])
            .ok()?
            .1
            .contains("the archive lacks the last")
            .then_some(())
    })?;
    let id = cluster.command("n1", &["backup"])?["backup"].take();
    write(&cluster, "INSERT INTO precious VALUES (44)")?;

    bucket.hang(false);
    cluster.wait_until(limits::REJOIN, "the first archive has the restore point", || {
        (wait_for(&cluster, &[], &id).ok()?["points"][0]["name"] == "during").then_some(())
    })?;
    ensure!(bucket.faults() > 0);
    ensure!(restored_rows(&cluster, &[&key[..], &["--archive", TO]].concat())? == "42,43,44");
    Ok(())
}
