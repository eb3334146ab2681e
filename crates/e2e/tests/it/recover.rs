//! `quorate recover` examines the node's data, the archive, and the nodes that still answer.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use quorate_e2e::{Cluster, Scenario, check, limits, local};

use crate::backups::{PRECIOUS, ROWS, archive, write};
use crate::major_version::session;

const RECOVER: [&str; 3] = ["recover", "--force-new-epoch", "--yes"];

fn with(flag: &str) -> Vec<&str> {
    [&RECOVER[..], &[flag]].concat()
}

/// Three nodes with an archive and one row.
fn start() -> Result<(Cluster, PathBuf)> {
    let cluster = Cluster::of(3).start()?;
    let archive = archive(&cluster, "")?;
    write(&cluster, PRECIOUS)?;
    cluster.command_until_done("n1", &["backup"])?;
    check::rows_equal(&cluster)?;
    Ok((cluster, archive))
}

/// Commits a row in a segment of its own, and waits until the archive has it. Returns the segment.
fn add(cluster: &Cluster, row: u32) -> Result<String> {
    let writer = cluster.wait_writer()?;
    let socket = cluster.node(&writer)?.socket_dir();
    local::query(&socket, "SELECT pg_switch_wal()")?;
    write(cluster, &format!("INSERT INTO precious VALUES ({row})"))?;
    let segment = local::one(&socket, "SELECT pg_walfile_name(pg_current_wal_lsn())")?;
    cluster.command_until_done(&writer, &["backup", "point", &format!("row-{row}")])?;
    Ok(segment)
}

fn serves(cluster: &mut Cluster, node: &str, rows: &str) -> Result<()> {
    cluster.restart(node)?;
    ensure!(cluster.wait_writer_within(limits::START)? == node);
    let found = session(cluster, node, "postgres")?.value(ROWS)?;
    ensure!(found == rows, "{node} has {found}, not {rows}");
    write(cluster, "INSERT INTO precious VALUES (99)")
}

#[test]
fn the_archive_is_replayed_through_later_terms() -> Result<()> {
    let scenario = Scenario::new("a node misses two terms");
    let (mut cluster, archive) = start()?;
    add(&cluster, 43)?;
    cluster.stop_quorate("n1")?;
    add(&cluster, 44)?;
    cluster.command_until_done("n2", &["switchover"])?;
    add(&cluster, 45)?;
    cluster.power_loss()?;

    scenario.step("the archive is not mounted at first");
    fs::rename(&archive, archive.with_extension("away"))?;
    cluster.refuses("n1", &RECOVER, &["cannot be read", "--accept-loss"])?;
    fs::rename(archive.with_extension("away"), &archive)?;
    cluster.refuses("n1", &RECOVER[..2], &["will replay", "nothing changed"])?;
    scenario.step(cluster.output("n1", &RECOVER[..2])?.1);
    cluster.command("n1", &with("--keep-archive"))?;
    cluster.refuses("n1", &["standalone", "--yes"], &["has yet to replay"])?;
    serves(&mut cluster, "n1", "42,43,44,45")?;
    add(&cluster, 46).map(drop)
}

#[test]
#[ignore = "long"]
fn damage_and_gaps_in_the_archive_are_not_passed_over() -> Result<()> {
    let _scenario =
        Scenario::new("the second of three later segments is damaged, and then missing");
    let (mut cluster, archive) = start()?;
    cluster.host_gone("n3")?;
    add(&cluster, 43)?;
    let segment = add(&cluster, 44)?;
    add(&cluster, 45)?;
    cluster.power_loss()?;
    let folder = fs::read_dir(archive)?.flatten().find(|it| it.path().join("wal").exists());
    let folder = folder.context("no folder")?.path().join("wal").join(&segment[..16]);
    let mut files: Vec<_> = fs::read_dir(folder)?.flatten().map(|it| it.path()).collect();
    files.retain(|path| path.to_string_lossy().contains(&segment));
    files.iter().try_for_each(|path| fs::write(path, "damaged"))?;
    cluster.refuses("n3", &RECOVER, &["no new epoch has begun", "--without-archive"])?;
    files.iter().try_for_each(fs::remove_file)?;
    cluster.refuses("n3", &RECOVER, &["but a gap after", "--from-archive"])?;
    cluster.command("n3", &with("--accept-loss"))?;
    serves(&mut cluster, "n3", "42,43")
}

#[test]
#[ignore = "long"]
fn a_diverged_node_learns_of_better_copies() -> Result<()> {
    let _scenario =
        Scenario::new("a former writer survives, with a standby and the archive of the next");
    let (mut cluster, _) = start()?;
    crate::rejoin::cut_off_with_tail(&cluster, "n1")?;
    let writer = cluster.wait_other_writer("n1")?;
    cluster.kill_quorate("n1")?;
    cluster.heal();
    add(&cluster, 43)?;
    cluster.refuses(
        "n1",
        &RECOVER,
        &["still has a majority", "another history", "--from-archive"],
    )?;
    cluster.host_gone(&writer)?;
    let standby = if writer == "n2" { "n3" } else { "n2" };
    let has_more = format!("{standby} still runs, and has more WAL");
    cluster.wait_until(limits::RECOVER, &has_more, || {
        cluster.refuses("n1", &with("--without-archive"), &[&has_more, "Nothing changed"]).ok()
    })?;
    cluster.command("n1", &with("--accept-loss"))?;
    cluster.host_gone(standby)?;
    serves(&mut cluster, "n1", "42")
}

#[test]
#[ignore = "long"]
fn unfinished_data_is_refused_unless_the_archive_completes_it() -> Result<()> {
    let scenario = Scenario::new("the survivor has the mark of a patch, or of a rewind");
    let (mut cluster, _) = start()?;
    let segment = add(&cluster, 43)?;
    check::rows_equal(&cluster)?;
    cluster.stop_quorate("n3")?;
    add(&cluster, 44)?;
    cluster.power_loss()?;
    let data = cluster.node("n3")?.data_dir();
    fs::write(data.join("global/pgsql_tmp.quorate-patch"), "")?;
    for command in [&with("--accept-loss")[..], &["standalone", "--yes"]] {
        cluster.refuses("n3", command, &["half patched", "quorate run"])?;
    }
    fs::rename(data.join("global/pgsql_tmp.quorate-patch"), data.with_extension("spoilt"))?;
    cluster.refuses("n3", &with("--accept-loss"), &["a rewind or a rebuild has not finished"])?;

    scenario.step("its pages are newer than its WAL");
    fs::rename(data.with_extension("spoilt"), data.with_extension("rewound"))?;
    fs::remove_file(data.join("pg_wal").join(segment))?;
    cluster.refuses("n3", &with("--without-archive"), &["it needs WAL up to"])?;
    cluster.command("n3", &RECOVER)?;
    serves(&mut cluster, "n3", "42,43,44")
}

#[test]
#[ignore = "long"]
fn unlogged_rows_do_not_return_after_a_later_writers_wal() -> Result<()> {
    let _scenario = Scenario::new("the survivor is a snapshot from just after a clean shutdown");
    let mut cluster = Cluster::of(1).start()?;
    archive(&cluster, "")?;
    write(&cluster, &format!("{PRECIOUS}; CREATE UNLOGGED TABLE cache AS SELECT 1"))?;
    cluster.command_until_done("n1", &["backup"])?;
    cluster.stop_quorate("n1")?;
    let (dir, snapshot) = (cluster.node("n1")?.dir().to_owned(), cluster.dir().join("snapshot"));
    ensure!(Command::new("cp").arg("-a").args([&dir, &snapshot]).status()?.success());
    cluster.restart("n1")?;
    write(&cluster, "DELETE FROM cache")?;
    add(&cluster, 43)?;
    cluster.power_loss()?;
    fs::remove_dir_all(&dir)?;
    fs::rename(snapshot, dir)?;
    cluster.command("n1", &RECOVER)?;
    serves(&mut cluster, "n1", "42,43")?;
    ensure!(session(&cluster, "n1", "postgres")?.value("SELECT count(*) FROM cache")? == "0");
    Ok(())
}
