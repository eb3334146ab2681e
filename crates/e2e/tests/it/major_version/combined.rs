//! Major upgrades beside other features.

use anyhow::{Result, ensure};
use quorate_e2e::needs::new_major;
use quorate_e2e::tables::Application;
use quorate_e2e::{Cluster, Scenario, limits, needs, postgres, workload};
use serde_json::json;

use super::{MAJOR, check_ended, session, upgradable_from, upgrade, use_new_programs};
use crate::backups::write;
use crate::common::ask;
use crate::streams::readers::{Reader, create_stream};
use crate::take_over::debian::{output, users_dir};

#[test]
#[ignore = "long, pg18, pg-old, 1 min"]
fn quorum_tables_stay_and_other_features_wait() -> Result<()> {
    let scenario = Scenario::new("a cluster with a quorum table changes its version");
    let (cluster, _) = upgradable_from(Cluster::of(1).tables(), 1)?;
    let app = Application::start(&cluster)?;
    let at = cluster.tables_at("n1")?;
    app.create(at, "orders", &[])?;
    app.fill(&[at], "orders", &[1, 2], |key| format!("item {key}"))?;
    write(&cluster, "CREATE DATABASE shop")?;
    write(&cluster, "CREATE TABLE t (id int PRIMARY KEY)")?;

    scenario.step("a stream can begin during the upgrade");
    upgrade(&cluster, &["prepare", new_major()?])?;
    write(&cluster, "INSERT INTO t VALUES (1)")?;
    create_stream(&cluster, "s", "t")?;
    let mut reader = Reader::start(&cluster, "n1", "s", &cluster.dir().join("events"))?;
    reader.check(&cluster, &["t"])?;

    scenario.step("no region and no drill begins meanwhile");
    let unfinished = format!("the upgrade to PostgreSQL {} is not finished", new_major()?);
    let unfinished = [unfinished.as_str()];
    cluster.refuses("n1", &["region", "create", "us", "--database", "shop"], &unfinished)?;
    let schemas = "SELECT count(*) FROM pg_namespace WHERE nspname = 'quorate'";
    ensure!(session(&cluster, "n1", "shop")?.value(schemas)? == "0", "the database has changed");
    cluster.refuses("n1", &["drill", "writer-crash", "--yes"], &unfinished)?;
    let checked = ask(&cluster, "n1", "/api/combinations?operation=switchover").unwrap_or_default();
    ensure!(checked["notes"][0].is_string() && checked["obstacles"] == json!([]), "{checked}");

    upgrade(&cluster, &["switch"])?;
    write(&cluster, "INSERT INTO t VALUES (2)")?;
    reader.check(&cluster, &["t"])?;
    cluster.command("n1", &["stream", "drop", "s", "--yes"])?;
    app.fill(&[at], "orders", &[3], |key| format!("item {key}"))?;
    upgrade(&cluster, &["finish", "--yes"])?;
    let page = app.ask(at, "Scan", &json!({ "TableName": "orders" }))?;
    ensure!(page["Count"] == 3, "{page}");
    check_ended(&cluster, new_major()?)
}

#[test]
#[ignore = "long, pg18, pg-old, 1 min"]
fn a_server_that_was_taken_over_changes_its_version_in_its_directory() -> Result<()> {
    let _scenario = Scenario::new("Quorate takes over a plain server, and upgrades it");
    let old = needs::pg_old()?;
    let new = needs::pg18()?;
    let mut cluster = Cluster::of(1).postgres_bin("n1", &old).without_nodes()?;
    let home = cluster.dir().join("old");
    let data = home.join("data");
    let gateway = cluster.node("n1")?.gateway();
    users_dir(&home)?;
    let tool = |name| postgres::as_postgres(&old.join(name));
    output(tool("initdb")?.args(["-N", "-U", "postgres", "--locale=C", "-E", "UTF8"]).arg(&data))?;
    let file = data.join("postgresql.conf");
    let settings = format!("port = {}\nunix_socket_directories = {home:?}\n", gateway.port());
    std::fs::write(&file, std::fs::read_to_string(&file)? + &settings.replace('"', "'"))?;
    output(tool("pg_ctl")?.args(["start", "-w", "-l"]).arg(home.join("log")).arg("-D").arg(&data))?;
    let taken = workload::prepare(cluster.login(), gateway).and_then(|()| {
        workload::sql_through(cluster.login(), gateway, "CREATE TABLE t AS SELECT 7 AS n")?;
        cluster.take_over("n1", &data)
    });
    if taken.is_err() {
        output(tool("pg_ctl")?.args(["stop", "-m", "immediate", "-D"]).arg(&data))?;
    }
    taken?;
    cluster.wait_writer_within(limits::START)?;
    use_new_programs(&cluster, &new)?;
    for step in [&["prepare", new_major()?][..], &["switch"], &["finish", "--yes"]] {
        upgrade(&cluster, step)?;
    }
    ensure!(
        session(&cluster, "n1", "postgres")?.value(&format!("{MAJOR} || ' ' || n FROM t"))?
            == format!("{} 7", new_major()?)
    );
    ensure!(std::fs::read_to_string(data.join("PG_VERSION"))?.trim() == new_major()?);
    check_ended(&cluster, new_major()?)
}
