//! Hosts with another architecture or another order of `C.UTF-8`, of which PostgreSQL records nothing.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use quorate_e2e::{Cluster, limits, local, postgres};

use super::join_with_programs;
use crate::backups::{archive, restore};
use crate::game_day::Day;

pub(crate) const ARCHITECTURE: &str = "-DARCHITECTURE";
pub(crate) const ORDER: &str = "-DORDER";

const NAMES: &str = "CREATE TABLE names (name text PRIMARY KEY); INSERT INTO names \
    SELECT 'anna' || CASE WHEN n % 10 = 0 THEN chr(128512) ELSE '' END || n FROM generate_series(1, 5000) n";
const MISSED: &str = "SELECT count(*) FROM names n \
    WHERE (SELECT true FROM names WHERE name = n.name || '' LIMIT 1) IS NULL";

/// Gives the node in `dir` a host that differs in these ways.
fn equip(cluster: &Cluster, dir: &Path, differences: &[&str]) -> Result<()> {
    let source = cluster.dir().join("platform.c");
    let library = cluster.dir().join(format!("platform{}.so", differences.concat()));
    if !library.exists() {
        fs::write(&source, include_str!("platform.c"))?;
        let mut compiler = Command::new("cc");
        compiler.args(differences).args(["-shared", "-fPIC", "-o"]).arg(&library).arg(source);
        ensure!(compiler.status()?.success(), "cannot compile platform.c");
        fs::set_permissions(&library, PermissionsExt::from_mode(0o755))?;
    }
    fs::create_dir_all(dir)?;
    let file = dir.join("postgresql.env");
    fs::write(&file, format!("LD_PRELOAD={}", library.display()))?;
    Ok(fs::set_permissions(file, PermissionsExt::from_mode(0o600))?)
}

/// Starts a node's directory again on a host that differs in these ways.
pub(crate) fn move_to(cluster: &mut Cluster, node: &str, differences: &[&str]) -> Result<()> {
    wait_for_record(cluster, node)?;
    cluster.stop_quorate(node)?;
    equip(cluster, cluster.node(node)?.dir(), differences)?;
    cluster.restart(node)
}

pub(crate) fn wait_for_record(cluster: &Cluster, node: &str) -> Result<()> {
    let sql = "SELECT count(*) FROM pg_roles, unnest(rolconfig) pair WHERE pair LIKE 'quorate.%'";
    let socket = cluster.node(node)?.socket_dir();
    cluster.wait_until(limits::REJOIN, "the data records its platform", || {
        local::one(&socket, sql).ok().filter(|count| count == "2").map(drop)
    })
}

fn join(cluster: &Cluster, name: &str, differences: &[&str]) -> Result<String> {
    equip(cluster, &cluster.guest_dir(name), differences)?;
    join_with_programs(cluster, name, &postgres::bin_dir()?)
}

#[test]
fn standbys_of_another_platform_are_unfit() -> Result<()> {
    let mut day = Day::begin(
        "one standby has another architecture and one another C.UTF-8, which then gets the writer",
        Cluster::of(3),
    )?;
    day.sql(NAMES)?;
    move_to(&mut day.cluster, "n2", &[ARCHITECTURE])?;
    move_to(&mut day.cluster, "n3", &[ORDER])?;
    day.sees(&["n2 has the architecture new", "Another architecture"])?;
    day.sees(&["n3 has a collation C.UTF-8 that does not sort by code point"])?;
    day.cluster.wait_healthy()?;
    day.cluster.refuses("n1", &["switchover", "n2"], &["architecture", "--allow-unfit"])?;
    day.cluster.refuses("n1", &["switchover", "n3"], &["C.UTF-8", "--allow-unfit"])?;

    day.cluster.command_until_done("n1", &["switchover", "n3", "--allow-unfit"])?;
    let changed = day.sees(&["critical", "n3 has a collation C.UTF-8", "REINDEX"])?;
    day.sees(&["n1 differs from the writer"])?;
    ensure!(day.sql(MISSED)? != "0", "the other order does no harm");
    day.sql("REINDEX DATABASE postgres")?;
    day.follow(&changed)?;
    ensure!(day.sql(MISSED)? == "0");
    day.sees(&["n1 has a collation C.UTF-8 that sorts by code point, but the data"])?;

    move_to(&mut day.cluster, "n1", &[ORDER])?;
    move_to(&mut day.cluster, "n2", &[ORDER])?;
    day.ends_well()
}

#[test]
#[ignore = "long"]
fn data_that_comes_back_on_another_platform_is_reported() -> Result<()> {
    let mut day =
        Day::begin("the only node's disk and its archive move to another host", Cluster::of(1))?;
    let archive = archive(&day.cluster, "")?;
    wait_for_record(&day.cluster, "n1")?;
    day.cluster.command("n1", &["backup"])?;
    let (same, _) = restore(&day.cluster, "n1", "same", &[])?;
    ensure!(!same["notes"].to_string().contains("REINDEX"), "{same}");

    move_to(&mut day.cluster, "n1", &[ARCHITECTURE, ORDER])?;
    let both = ["has the architecture new", "does not sort by code point", "REINDEX"];
    let changed = day.sees(&both)?;
    day.cluster.refuses("n1", &["restore", "--replace", "--yes"], &both)?;
    let guest = day.cluster.guest_dir("g1");
    equip(&day.cluster, &guest, &[ARCHITECTURE, ORDER])?;
    let (archive, bin) = (archive.to_string_lossy(), postgres::bin_dir()?);
    let from = ["--from-archive", &archive, "--postgres-bin", &bin.to_string_lossy()];
    let init = [&["init", "--name", "g1", "--yes", "--archive-to", "none"][..], &from].concat();
    let notes = day.cluster.binary().json(&guest, &init)?["notes"].to_string();
    ensure!(both.iter().all(|it| notes.contains(it)), "{notes}");

    day.follow(&changed)?;
    day.cluster.wait_until(limits::REJOIN, "the data records the new platform", || {
        (!day.status().contains("REINDEX")).then_some(())
    })?;
    wait_for_record(&day.cluster, "n1")?;
    let warnings = join(&day.cluster, "n2", &[])?;
    ensure!(warnings.contains("data was written with the architecture new"), "{warnings}");
    ensure!(warnings.contains("n2 has a collation C.UTF-8 that sorts by code point"), "{warnings}");
    Ok(())
}

#[test]
#[ignore = "long"]
fn a_dump_does_not_carry_the_record_to_other_data() -> Result<()> {
    let day = Day::begin("role quorate gets the settings of another server", Cluster::of(1))?;
    wait_for_record(&day.cluster, "n1")?;
    day.sql("ALTER ROLE quorate SET quorate.architecture = '1 s390x'")?;
    let settings = "SELECT rolconfig::text FROM pg_roles WHERE rolname = 'quorate'";
    day.cluster.wait_until(limits::REJOIN, "the writer records its own", || {
        day.sql(settings).ok().filter(|it| !it.contains("s390x"))
    })?;
    ensure!(!day.status().contains("s390x"), "{}", day.status());
    Ok(())
}
