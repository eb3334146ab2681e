//! A cluster archives to an object store, and is restored from it.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use quorate_e2e::workload::sql_through;
use quorate_e2e::{Cluster, Scenario, local};
use serde_json::Value;

use emulators::{Emulator, Kind, SECRET, keygen, write_env};

#[path = "../../../backup/tests/it/emulators.rs"]
mod emulators;

const TABLE: &str =
    "CREATE TABLE precious AS SELECT 42 AS answer; GRANT SELECT ON precious TO PUBLIC";
const ROWS: &str = "SELECT string_agg(answer::text, ',' ORDER BY answer) FROM precious";

fn write(cluster: &Cluster, sql: &str) -> Result<()> {
    let writer = cluster.wait_writer()?;
    sql_through(cluster.login(), cluster.node(&writer)?.gateway(), sql).map(drop)
}

fn text(path: &Path) -> Result<&str> {
    path.to_str().context("a path of /tmp is text")
}

fn command(cluster: &Cluster, node: &str, args: &[&str]) -> Result<Value> {
    cluster.command(node, args).or_else(|e| cluster.explain(e))
}

/// The rows of a restored server.
fn rows(restored: &Value) -> Result<String> {
    local::one(Path::new(restored["socket_dir"].as_str().context("no socket")?), ROWS)
}

/// Archives across a failover, and restores with the cluster and without it.
fn archive_and_restore(scenario: &Scenario, kind: Kind, encrypts: bool) -> Result<()> {
    let Some(store) = Emulator::start(kind) else { return Ok(()) };
    let mut cluster = Cluster::of(3).start()?;
    let key = cluster.dir().join("age.key");
    let mut document = format!("[archive]\nto = \"{}\"\n", store.to());
    let mut key_file = Vec::new();
    if encrypts {
        document += &format!("encrypt_to = [\"{}\"]\n", keygen(&key));
        key_file = vec!["--key-file", text(&key)?];
    }
    let env = store.env(store.address);
    cluster.nodes().iter().for_each(|node| write_env(node.dir(), &env));
    write_env(cluster.node("n3")?.dir(), &format!("{env}KEY {SECRET}\n"));
    let refused = format!("{:#}", cluster.apply("n1", &document).map(drop).unwrap_err());
    ensure!(refused.contains("n3 cannot use") && refused.contains("line 4 is not"), "{refused}");
    write_env(cluster.node("n3")?.dir(), &env);
    cluster.apply("n1", &document).or_else(|e| cluster.explain(e))?;

    write(&cluster, TABLE)?;
    scenario.step(format!("a backup was taken: {}", command(&cluster, "n1", &["backup"])?));
    write(&cluster, "INSERT INTO precious VALUES (43)")?;
    let old = cluster.wait_writer()?;
    cluster.kill_quorate(&old)?;
    let new = cluster.wait_other_writer(&old)?;
    cluster.restart(&old)?;
    cluster.wait_healthy()?;
    write(&cluster, "INSERT INTO precious VALUES (44)")?;
    write(&cluster, "SELECT pg_create_restore_point('before')")?;
    write(&cluster, "INSERT INTO precious VALUES (45)")?;

    if encrypts {
        let refused = cluster.command(&new, &["backup", "verify"]).map(drop).unwrap_err();
        ensure!(format!("{refused:#}").contains("this host has no key"), "{refused:#}");
    }
    command(&cluster, &new, &[&["backup", "verify"], &key_file[..]].concat())?;
    let into = cluster.dir().join("point");
    let args = [&["restore", "--to", "before", "--into", text(&into)?], &key_file[..]].concat();
    ensure!(rows(&command(&cluster, &new, &args)?)? == "42,43,44");

    // A host without a cluster has nothing but archive.env.
    let listed = command(&cluster, &new, &["backup", "list"])?;
    let archive = listed["archive"].as_str().context("no archive")?;
    ensure!(archive.starts_with(store.to()), "{listed}");
    let (host, into) = (tempfile::tempdir()?, cluster.dir().join("end"));
    write_env(host.path(), &format!("{env}QUORATE_ARCHIVE_KEY_FILE={}\n", key.display()));
    let bin = quorate_e2e::postgres::bin_dir()?;
    let args =
        ["restore", "--archive", archive, "--into", text(&into)?, "--postgres-bin", text(&bin)?];
    ensure!(
        rows(&quorate_e2e::binary::Binary::find()?.json(host.path(), &args)?)? == "42,43,44,45"
    );
    ensure!(cluster.nodes().iter().all(|node| !node.log().contains(SECRET)));
    cluster.check_logs()
}

#[test]
fn an_encrypted_archive_in_s3_is_restored() -> Result<()> {
    let scenario = Scenario::new(
        "nodes without the secret key archive to S3 across a failover: the key restores both writers' \
         rows, also on a host without a cluster",
    );
    archive_and_restore(&scenario, Kind::S3, true)
}

#[test]
fn an_archive_in_azure_is_restored() -> Result<()> {
    let scenario = Scenario::new(
        "nodes archive to Azure across a failover: both writers' rows are restored, also on a host \
         without a cluster",
    );
    archive_and_restore(&scenario, Kind::Azure, false)
}
