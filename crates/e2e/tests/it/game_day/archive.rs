//! Troubles of the archive, and restores from it.

use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use quorate_e2e::{Cluster, limits, local, needs};

use super::Day;
use crate::backups::{age, archive, folder};
use crate::common::wait_alert;

/// Segments of 4 MB: more than the 512 MB that a node always keeps.
const SEGMENTS_BEYOND_KEPT: usize = 150;
/// The name of a whole segment in the archive.
const SEGMENT_NAME_BYTES: usize = "000000020000000000000003.zst".len();

/// Gives the cluster an archive, and takes the first backup as the runbook says. Returns `archive.to`.
fn with_backup(day: &mut Day, more: &str) -> Result<PathBuf> {
    let dir = archive(&day.cluster, more)?;
    let finding = day.sees(&["the archive has no backup"])?;
    let runbook = day.runbook_of(&finding, "backup-missing")?;
    day.run_all(&runbook, &["quorate events", "quorate backup", "quorate backup list"])?;
    day.no_longer_sees("archive")?;
    Ok(dir)
}

fn own_folder(dir: &std::path::Path) -> Result<PathBuf> {
    Ok(dir.read_dir()?.next().context("the archive is empty")??.path())
}

#[test]
fn the_archive_cannot_be_read() -> Result<()> {
    let mut day =
        Day::begin("archive.json goes offline, while WAL is still stored", Cluster::of(1))?;
    let record = own_folder(&with_backup(&mut day, "")?)?.join("archive.json");
    let aside = day.cluster.dir().join("offline");
    std::fs::rename(&record, &aside)?;
    // The writer reads the archive every five minutes, and after each attempt to take a backup.
    day.cluster.refuses("n1", &["backup"], &[])?;

    let finding = day.sees(&["critical", "the archive cannot be read"])?;
    ensure!(!day.status().contains("you can restore"), "{}", day.status());
    std::fs::rename(&aside, &record)?;
    let runbook = day.runbook_of(&finding, "backup-missing")?;
    day.run(&runbook, "quorate backup", &[])?;
    day.ends_well()
}

#[test]
#[ignore = "long, 2 min"]
fn the_archive_is_gone_for_good() -> Result<()> {
    let mut day = Day::begin(
        "the archive's share disappears, and the writer changes meanwhile: the alert stays",
        Cluster::of(3),
    )?;
    let dir = with_backup(&mut day, "")?;
    std::fs::rename(&dir, dir.with_file_name("aside"))?;
    day.sql("INSERT INTO orders VALUES (101)")?;
    day.sees_headline("n1 is the writer, but it is not confirmed that the archive")?;
    let finding = day.sees(&["the archive lacks the last", "does not exist"])?;
    wait_alert(&day.cluster, "n2", "archive-behind/n1", true)?;
    day.cluster.command_until_done("n1", &["switchover", "n2"])?;
    std::thread::sleep(limits::ADMIN_QUERY);
    let events = day.types("quorate events --last 100")?.0;
    ensure!(!events.contains("over: the archive lacks"), "{events}");

    let runbook = day.runbook_of(&finding, "archive-behind")?;
    let other = day.cluster.dir().join("other");
    std::fs::create_dir(&other)?;
    day.run(
        &runbook,
        "quorate config set archive.to PLACE",
        &[("PLACE", &other.to_string_lossy())],
    )?;
    day.run(&runbook, "quorate backup", &[])?;
    wait_alert(&day.cluster, "n2", "archive-behind/n1", false)?;
    day.ends_well()
}

#[test]
#[ignore = "long, 2 min"]
fn the_archive_is_away_until_wal_is_lost() -> Result<()> {
    let mut day = Day::begin("the writer gives up WAL that the archive lacks", Cluster::of(1))?;
    let dir = with_backup(&mut day, "[disk]\nkeep_bytes = 536870912\n")?;
    let aside = dir.with_file_name("aside");
    std::fs::rename(&dir, &aside)?;
    let socket = day.cluster.node("n1")?.socket_dir();
    let segment = "SELECT pg_logical_emit_message(true, '', ''), pg_switch_wal()";
    (0..SEGMENTS_BEYOND_KEPT).try_for_each(|_| local::query(&socket, segment).map(drop))?;
    day.cluster.wait_until(limits::REJOIN, "PostgreSQL removes the WAL", || {
        local::query(&socket, "CHECKPOINT").ok()?;
        day.status().contains("given up WAL").then_some(())
    })?;

    day.sees(&["critical", "given up WAL that the archive lacks"])?;
    day.sees(&["the archive lacks the last", "does not exist"])?;
    ensure!(!day.status().contains("you can restore any moment"), "{}", day.status());
    std::fs::rename(&aside, &dir)?;
    day.ends_well()?;
    ensure!(day.status().contains("you can restore any moment"), "{}", day.status());
    Ok(())
}

#[test]
#[ignore = "long, 2 min"]
fn an_archive_command_fails() -> Result<()> {
    let mut day = Day::begin("the operator's own archive_command fails", Cluster::of(1))?;
    day.cluster.apply("n1", "[postgresql]\narchive_mode = 'on'\narchive_command = 'false'")?;
    day.sees(&["archive_mode", "next restart"])?;
    day.types("quorate restart n1")?;
    day.sql("INSERT INTO orders VALUES (101); SELECT pg_switch_wal()")?;

    let finding = day.sees(&["to be archived", "the last attempt failed"])?;
    let runbook = day.runbook_of(&finding, "archive-behind")?;
    let log = day.run(&runbook, "tail /var/lib/quorate/pg/postgresql.log", &[])?;
    ensure!(log.0.contains("archive command"), "{}", log.0);
    day.run(&runbook, "quorate config show", &[])?;
    day.run(&runbook, "quorate config set postgresql.archive_command true", &[])?;
    day.ends_well()
}

/// A file that nobody can remove, until this is dropped.
struct MountPoint(PathBuf);

impl MountPoint {
    fn on(file: PathBuf) -> Result<Self> {
        needs::mounts()?;
        ensure!(Command::new("mount").arg("--bind").args([&file, &file]).status()?.success());
        Ok(Self(file))
    }
}

impl Drop for MountPoint {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(&self.0).status();
    }
}

#[test]
#[ignore = "long, mounts, 1 min"]
fn an_expired_backup_cannot_be_removed() -> Result<()> {
    let mut day = Day::begin("retention fails at the oldest segment of WAL", Cluster::of(1))?;
    let dir = archive(&day.cluster, "")?;
    let mut folders = Vec::new();
    for _ in 0..4 {
        std::thread::sleep(limits::STATUS);
        // An incremental backup would keep the older ones.
        folders.push(folder(&dir, &day.cluster.command("n1", &["backup", "--full"])?)?);
    }
    let wal = own_folder(&dir)?.join("wal/0000000200000000");
    let segments = || -> Result<Vec<PathBuf>> {
        let files =
            wal.read_dir()?.flatten().filter(|it| it.file_name().len() == SEGMENT_NAME_BYTES);
        Ok(files.map(|it| it.path()).collect())
    };
    // Retention first removes the WAL from before the first backup.
    day.cluster.command("n1", &["backup", "expire"])?;
    let stubborn = MountPoint::on(segments()?.into_iter().min().context("there is no WAL")?)?;
    let (name, count) = (stubborn.0.file_name().unwrap_or_default().to_owned(), segments()?.len());
    for (folder, day) in folders.iter().zip(1..=3) {
        age(&folder.join("backup.json"), &format!("2020-01-0{day}T00:00:00.000Z"))?;
    }
    day.types("quorate config set backup.keep_days 1")?;

    day.sees(&["n1 cannot remove expired backups", &name.to_string_lossy()])?;
    ensure!(segments()?.len() < count, "one file has stopped the whole pass");
    ensure!(!day.status().contains("from 2020-01-01"), "{}", day.status());
    drop(stubborn);
    let runbook = day.runbook("task-failing")?;
    day.run(&runbook, "quorate backup expire", &[])?;
    ensure!(!wal.join(name).exists(), "the file is forgotten");
    day.ends_well()
}

#[test]
#[ignore = "long, 1 min"]
fn another_cluster_writes_into_the_folder() -> Result<()> {
    let mut day = Day::begin("the folder gets a later timeline of a copy", Cluster::of(1))?;
    let folder = own_folder(&with_backup(&mut day, "")?)?;
    let history = std::fs::read_to_string(folder.join("wal/00000002.history"))?;
    std::fs::write(folder.join("wal/00000003.history"), history + "2\t0/9000000\ta copy\n")?;
    std::fs::create_dir(folder.join("wal/0000000300000000"))?;
    std::fs::write(folder.join("wal/0000000300000000/000000030000000000000024.zst"), "")?;

    let finding = day.sees(&["another copy of this cluster has written to"])?;
    let runbook = day.runbook_of(&finding, "archive-conflict")?;
    day.run_all(&runbook, &["quorate backup verify", "quorate backup new-folder"])?;
    day.ends_well()?;
    day.run(&runbook, "quorate config unset archive.to", &[])?;
    day.ends_well()
}

#[test]
#[ignore = "long, 1 min"]
fn a_backup_is_damaged() -> Result<()> {
    let mut day =
        Day::begin("a bit of the only backup flips, and the drill fails", Cluster::of(1))?;
    let dir = archive(&day.cluster, "")?;
    let base = folder(&dir, &day.cluster.command("n1", &["backup"])?)?.join("base.tar.zst");
    std::fs::File::options().write(true).open(base)?.write_all_at(b"rotten", 100_000)?;
    day.cluster.refuses("n1", &["drill", "restore", "--no-html"], &["damaged"])?;

    let finding = day.sees(&["critical", "the restore drill"])?;
    let runbook = day.runbook_of(&finding, "restore-failed")?;
    day.run_all(&runbook, &["quorate backup --full", "quorate drill restore"])?;
    day.ends_well()
}

#[test]
#[ignore = "long, 1 min"]
fn a_backup_finds_a_damaged_page() -> Result<()> {
    let mut day = Day::begin("a page is damaged on the only standby", Cluster::of(2).witness())?;
    archive(&day.cluster, "")?;
    let file = day.sql("VACUUM FREEZE orders").and_then(|_| day.sql("CHECKPOINT"))?;
    let file = file + &day.sql("SELECT pg_relation_filepath('orders')")?;
    let n2 = day.cluster.node("n2")?;
    day.cluster.wait_until(limits::RECOVER, "the standby has written the page", || {
        local::query(&n2.socket_dir(), "CHECKPOINT").ok()?;
        let [own, writers] = [n2, day.cluster.node("n1").ok()?]
            .map(|node| std::fs::read(node.data_dir().join(&file)).unwrap_or_default());
        (own.get(..8)? == writers.get(..8)?).then_some(())
    })?;
    std::fs::File::options()
        .write(true)
        .open(n2.data_dir().join(&file))?
        .write_all_at(b"rot", 4000)?;
    day.cluster.command("n1", &["backup"])?;

    let finding = day.sees(&["a wrong checksum on n2", &file, "table public.orders"])?;
    let runbook = day.runbook_of(&finding, "page-damaged")?;
    let scrubbed = format!(
        "{:#}",
        day.run(&runbook, "quorate scrub", &[]).err().context("the scrub has passed")?
    );
    ensure!(scrubbed.contains("1 page on n2"), "{scrubbed}");
    day.run(&runbook, "quorate rebuild n3", &[("n3", "n2")])?;
    day.ends_well()?;
    day.run(&runbook, "quorate switchover", &[])?;
    day.ends_well()
}

#[test]
#[ignore = "long, 1 min"]
fn a_table_is_dropped() -> Result<()> {
    let mut day =
        Day::begin("somebody drops the orders, which no status can know", Cluster::of(1))?;
    with_backup(&mut day, "")?;
    day.sql("DROP TABLE orders")?;

    let page = day.runbook("on-call")?;
    let listed = day.run(&page, "quorate undo --list", &[])?.0;
    let line = listed.lines().find(|line| line.ends_with("public.orders: dropped"));
    let id =
        line.and_then(|line| line.split_whitespace().nth(2)).with_context(|| listed.clone())?;
    let values = [("730", id)];
    ensure!(day.run(&page, "quorate undo 730", &values).is_err(), "no undo reverses a drop");
    day.run(&page, "quorate restore --to 730 --table orders --as orders_before", &values)?;
    day.run(&page, "quorate restore --to 730 --table orders", &values)?;
    day.run_all(&page, &["quorate events", "quorate logs --since 1h"])?;
    day.ends_well()
}
