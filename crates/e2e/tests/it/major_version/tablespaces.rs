//! An upgrade takes tablespaces along. All nodes share this host, so the standbys join after
//! `CREATE TABLESPACE`: each then has a directory of its own in the tablespace's place.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use quorate_e2e::needs::new_major;
use quorate_e2e::{Cluster, Scenario, limits, local, needs};

use super::{MAJOR, check_ended, session, upgradable_from, upgrade, use_new_programs, wait_ready};
use crate::backups::{archive, forget, restore, write};

const LOCATION: &str =
    "SELECT pg_tablespace_location(oid) FROM pg_tablespace WHERE spcname = 'fast'";
const COUNT: &str = "SELECT count(*) FROM orders";

fn make_place(cluster: &Cluster, name: &str) -> Result<PathBuf> {
    let place = cluster.dir().join(name);
    std::fs::create_dir(&place)?;
    needs::root()?;
    ensure!(Command::new("chown").arg("postgres").arg(&place).status()?.success());
    write(cluster, &format!("CREATE TABLESPACE {name} LOCATION '{}'", place.display()))?;
    Ok(place)
}

/// A cluster with a table and a database in the tablespace `fast`, its version, and that place.
fn with_tablespace(nodes: usize) -> Result<(Cluster, String, PathBuf)> {
    let (mut cluster, old) = upgradable_from(Cluster::of(nodes).later(nodes - 1), nodes)?;
    let place = make_place(&cluster, "fast")?;
    write(&cluster, "CREATE DATABASE shop TABLESPACE fast")?;
    write(
        &cluster,
        "SET default_tablespace = fast; CREATE TABLE orders (id serial PRIMARY KEY); \
         INSERT INTO orders SELECT FROM generate_series(1, 1000); GRANT SELECT ON orders TO PUBLIC",
    )?;
    session(&cluster, "n1", "shop")?.simple("CREATE TABLE items AS SELECT 7 AS id")?.ok()?;
    for name in cluster.others("n1") {
        cluster.join(&name)?;
    }
    wait_joined(&cluster)?;
    Ok((cluster, old, place))
}

/// Gives new nodes the new version's programs, and waits for their copies.
fn wait_joined(cluster: &Cluster) -> Result<()> {
    use_new_programs(cluster, &needs::pg18()?)?;
    cluster.wait_healthy_within(limits::START).map(drop)
}

/// Adds a row, and checks that each node has all rows in this version.
fn check_rows(cluster: &Cluster, major: &str, place: &Path) -> Result<()> {
    cluster.wait_healthy()?;
    let mut writer = session(cluster, "n1", "postgres")?;
    let before: u32 = writer.value(COUNT)?.parse()?;
    writer.simple("INSERT INTO orders DEFAULT VALUES")?.ok()?;
    ensure!(before >= 1000 && session(cluster, "n1", "shop")?.value("TABLE items")? == "7");
    for node in cluster.nodes() {
        let (query, wanted) =
            (format!("{MAJOR} || ' ' || ({COUNT})"), format!("{major} {}", before + 1));
        cluster.wait_until(limits::RECOVER, "the node has all rows", || {
            (local::one(&node.socket_dir(), &query).ok()? == wanted).then_some(())
        })?;
    }
    let location = local::one(&cluster.node("n1")?.socket_dir(), LOCATION)?;
    ensure!(Path::new(&location) == place, "n1 has the tablespace in {location}");
    Ok(())
}

/// Checks that the place has one folder of this version for each node, and nothing else.
fn check_only(cluster: &Cluster, major: &str, place: &Path) -> Result<()> {
    check_ended(cluster, major)?;
    let mut find = Command::new("find");
    find.arg(place).args(["-mindepth", "1", "-printf", "%f\\n", "-name", "PG_*", "-prune"]);
    let found = String::from_utf8(find.output()?.stdout)?;
    let (nodes, folders) = (cluster.nodes().len(), found.matches(&format!("PG_{major}_")).count());
    ensure!(folders == nodes && found.lines().count() == 2 * nodes - 1, "the place has:\n{found}");
    Ok(())
}

#[test]
#[ignore = "long, pg18, pg-old, root, 1 min"]
fn tablespaces_go_there_and_back_on_all_nodes() -> Result<()> {
    let scenario = Scenario::new(
        "three nodes with a tablespace abandon one upgrade, then switch, go back, switch and \
         finish: each has all rows, the location stays, and one version's folders remain",
    );
    let (mut cluster, old, place) = with_tablespace(3)?;
    upgrade(&cluster, &["prepare", new_major()?])?;
    check_rows(&cluster, &old, &place)?;
    write(&cluster, "ALTER TABLESPACE fast SET (random_page_cost = 1)")?;
    cluster.refuses("n1", &["upgrade", "switch"], &["lacks a change of a tablespace"])?;
    upgrade(&cluster, &["abandon"])?;
    check_only(&cluster, &old, &place)?;
    scenario.step("abandoned");

    upgrade(&cluster, &["prepare", new_major()?])?;
    for (step, major) in [("switch", new_major()?), ("back", &old), ("switch", new_major()?)] {
        wait_ready(&cluster)?;
        scenario.step(upgrade(&cluster, &[step])?);
        check_rows(&cluster, major, &place)?;
    }
    upgrade(&cluster, &["finish", "--yes"])?;
    check_only(&cluster, new_major()?, &place)?;
    ensure!(session(&cluster, "n1", "postgres")?.value(COUNT)? == "1004");
    cluster.command_until_done("n1", &["switchover"])?;
    cluster.replace("n1", "n2")?;
    wait_joined(&cluster)?;
    ensure!(local::one(&cluster.node("n1")?.socket_dir(), COUNT)? == "1004");
    cluster.check_logs()
}

#[test]
#[ignore = "long, pg18, pg-old, root, 1 min"]
fn a_simple_upgrade_takes_tablespaces_along_and_ends_its_folder() -> Result<()> {
    let scenario = Scenario::new(
        "an in-place tablespace is refused; two nodes upgrade with an ordinary one, and a restore \
         from the former version's folder has the later commits",
    );
    let (cluster, _, place) = with_tablespace(2)?;
    let archive = archive(&cluster, "[postgresql]\nallow_in_place_tablespaces = 'on'\n")?;
    let mut writer = session(&cluster, "n1", "postgres")?;
    writer.simple("SET allow_in_place_tablespaces = on")?.ok()?;
    writer.simple("CREATE TABLESPACE within LOCATION ''")?.ok()?;
    let simple = ["upgrade", "switch", "--simple", new_major()?];
    cluster.refuses("n1", &simple, &["lies within the data directory"])?;
    writer.simple("DROP TABLESPACE within")?.ok()?;
    cluster.command_until_done("n1", &["backup"])?;
    let folder = archive.read_dir()?.next().context("no folder")??.path();

    scenario.step(upgrade(&cluster, &simple[1..])?);
    check_rows(&cluster, new_major()?, &place)?;
    upgrade(&cluster, &["finish", "--yes"])?;
    check_only(&cluster, new_major()?, &place)?;
    cluster.command_until_done("n1", &["backup"])?;
    let (told, socket) =
        restore(&cluster, "n1", "look", &["--archive", &folder.to_string_lossy()])?;
    ensure!(local::one(&socket, COUNT)? == "1001", "{told}");
    ensure!(told["notes"].to_string().contains("a major upgrade"), "{told}");
    forget(&cluster, "look")?;
    cluster.check_logs()
}

#[test]
#[ignore = "long, pg18, pg-old, root"]
fn a_new_tablespace_waits_until_the_copy_has_left_the_writers_wal() -> Result<()> {
    const WAITING: &str =
        "SELECT count(*) FROM pg_locks WHERE relation = 'pg_tablespace'::regclass AND NOT granted";
    let _scenario = Scenario::new(
        "CREATE TABLESPACE runs during `upgrade prepare`: the copy, which would write into the \
         writer's directory, never gets it, and the switch is refused",
    );
    let (cluster, old, place) = with_tablespace(1)?;
    let socket = cluster.node("n1")?.socket_dir();
    let wait_for_locks = |count: &str| {
        let is_so = || (local::one(&socket, WAITING).ok()? == count).then_some(());
        cluster.wait_until(limits::COMMAND, "sessions wait for pg_tablespace", is_so)
    };
    // This lock orders the two sessions.
    let mut first = session(&cluster, "n1", "postgres")?;
    first.simple("BEGIN; LOCK TABLE pg_tablespace IN ROW EXCLUSIVE MODE")?.ok()?;
    let late = std::thread::scope(|scope| {
        let prepared = scope.spawn(|| cluster.command("n1", &["upgrade", "prepare", new_major()?]));
        wait_for_locks("1")?;
        let created = scope.spawn(|| make_place(&cluster, "late"));
        wait_for_locks("2")?;
        first.simple("COMMIT")?.ok()?;
        // The command may notice the new tablespace before it ends.
        drop(prepared.join());
        created.join().ok().context("the thread has panicked")?
    })?;
    cluster.wait_until(limits::COMMAND, "the upgrade reports the new tablespace", || {
        let status = cluster.command("n1", &["upgrade", "status"]).ok()?.to_string();
        status.contains("lacks a change of a tablespace").then_some(())
    })?;
    ensure!(late.read_dir()?.count() == 1, "the copy has files in the new tablespace");
    cluster.refuses("n1", &["upgrade", "switch"], &[])?;
    upgrade(&cluster, &["abandon"])?;
    check_only(&cluster, &old, &place)?;
    check_only(&cluster, &old, &late)
}

#[test]
#[ignore = "long, pg18, pg-old, root, 1 min"]
fn a_node_without_a_spare_copies_the_new_version_beside_its_former_folder() -> Result<()> {
    let _scenario = Scenario::new(
        "a standby misses the switch and has no spare: it copies the new version, and keeps the \
         former one's tablespace until the upgrade is finished",
    );
    let (mut cluster, old, place) = with_tablespace(3)?;
    upgrade(&cluster, &["prepare", new_major()?])?;
    wait_ready(&cluster)?;
    cluster.stop_quorate("n3")?;
    let spare = |major: &str| -> Result<PathBuf> {
        Ok(cluster.node("n3")?.data_dir().with_extension(format!("quorate-pg{major}")))
    };
    let location = |data: &Path| -> Result<PathBuf> {
        Ok(data.join("pg_tblspc").read_dir()?.next().context("no link")??.path().read_link()?)
    };
    let (new, former) = (spare(new_major()?)?, spare(&old)?);
    std::fs::remove_dir_all(location(&new)?)?;
    std::fs::remove_dir_all(&new)?;
    upgrade(&cluster, &["switch", "--alone"])?;
    cluster.restart("n3")?;
    check_rows(&cluster, new_major()?, &place)?;
    let kept = location(&former)?.read_dir()?.next().context("the former folder is gone")??;
    ensure!(kept.file_name().to_string_lossy().starts_with(&format!("PG_{old}_")));
    upgrade(&cluster, &["finish", "--yes"])?;
    check_only(&cluster, new_major()?, &place)
}
